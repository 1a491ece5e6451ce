"""The state that the scheduler keeps in memory between transactions."""

from dataclasses import dataclass, field
from datetime import datetime


@dataclass(slots=True, eq=False)
class SchedulerState:
    """Round-robin cursors and caches. Each worker owns an instance and passes it to the pipeline steps.

    The values only improve fairness or save queries, so it is safe to lose them in a restart.

    Attributes:
        outbox_cursors: by outbox database, the tenant after which the next fan-out batch starts.
        tenant_cursors: by endpoint ID and priority, the `turn` of the tenant that was served last.
        local_tokens: by bucket key, the local allowance of a shared rate limit and when it was updated.
        secret_used_at: by public endpoint ID and revision, when the use of its secrets was last recorded.
    """

    outbox_cursors: dict[str, str | None] = field(default_factory=dict)
    tenant_cursors: dict[tuple[int, int], int] = field(default_factory=dict)
    local_tokens: dict[str, tuple[float, datetime]] = field(default_factory=dict)
    secret_used_at: dict[tuple[str, int], datetime] = field(default_factory=dict)


# The state for callers that have no worker: inline delivery and manual attempts.
inline_state = SchedulerState()
