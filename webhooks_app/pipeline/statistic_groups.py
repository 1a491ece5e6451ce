"""The groups in which statistics are counted, and the limit on their number."""

from collections import Counter
from datetime import datetime
from typing import NamedTuple

from .admission import EndpointOwner

# The maximum number of distinct groups that one worker writes per hour. There is also a limit per owner,
# because an owner could bypass the limit per endpoint by deleting endpoints and creating new ones.
MAX_GROUPS_PER_ENDPOINT = 500
MAX_GROUPS_PER_OWNER = 5_000


class Group(NamedTuple):
    """The primary key of a Statistic row, without the minute. `latency` is a bucket of `core.histogram`."""

    endpoint_id: int
    event_type: str
    outcome: str
    error: str
    http_status: int
    latency: int

    def without_details(self) -> "Group":
        """Return the group without the values that a customer can choose freely."""
        return self._replace(event_type="", http_status=0)


class GroupLimiter:
    """Limits the number of distinct groups that a worker writes in an hour.

    Customers choose event types, and receivers choose status codes and response times. Without a limit, a
    customer could fill the statistics table, which every overview reads.
    """

    def __init__(self) -> None:
        self._hour: datetime | None = None
        self._seen: dict[int, set[Group]] = {}
        self._per_owner: Counter[EndpointOwner] = Counter()

    def limit(self, group: Group, owner: EndpointOwner, now: datetime) -> Group:
        """Return the group, without its details if its endpoint or owner has reached the limit."""
        hour = now.replace(minute=0, second=0, microsecond=0)
        if hour != self._hour:
            self._hour, self._seen, self._per_owner = hour, {}, Counter()
        seen = self._seen.setdefault(group.endpoint_id, set())
        if group not in seen:
            if len(seen) >= MAX_GROUPS_PER_ENDPOINT or self._per_owner[owner] >= MAX_GROUPS_PER_OWNER:
                return group.without_details()
            seen.add(group)
            # The platform, whose owner is (None, None), is not counted and so has no limit per owner.
            self._per_owner[owner] += any(owner)
        return group
