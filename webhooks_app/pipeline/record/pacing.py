"""Measure what an endpoint completed between a claim and its results, for `core.retries.pacing`."""

from collections import Counter
from collections.abc import Sequence

from ...core.retries.health import get_worst_responsiveness
from ...core.retries.pacing import RECENT_FAILURE_PERIOD, Sample
from ...models import EndpointState
from ..scheduling.states import EPOCH
from .outcomes import EvaluatedAttempt

# How many of an endpoint's send groups the current transaction records, by lease token.
FinishedGroups = Counter[str]


def was_receiver_idle(claimed_state: EndpointState) -> bool:
    """Return whether the requests of a claim cannot have been queued behind others."""
    # After a timeout, the receiver can still be working on the abandoned requests.
    return sum(_count_claims(claimed_state).values()) == 1 and not claimed_state.consecutive_failures


def build_sample(
    state: EndpointState, outcomes: Sequence[EvaluatedAttempt], finished: FinishedGroups
) -> Sample:
    """Measure one lease's outcomes, which are in the order of their responses.

    The row's counters must include them, but not its health.
    """
    lease = outcomes[0].lease
    endpoint = outcomes[0].endpoint
    claimed = _count_claims(endpoint.state)
    open_count = sum(claimed.values())
    unrecorded = _count_claims(state)
    still_open = {
        token: min(count, max(0, unrecorded.get(token, 0) - finished.get(token, 0)))
        for token, count in claimed.items()
    }
    still_open_count = sum(still_open.values())
    seconds = max(attempt.result.duration_ms for attempt in outcomes) / 1000
    if endpoint.sends_batches:
        # A batch counts as one request, whose events finish at the same time.
        size = len({attempt.send_result.finished_at for attempt in outcomes})
    else:
        size = len(outcomes)
        # The counts start at the claim, which precedes the request if a send group has several in sequence.
        seconds = max(seconds, (outcomes[-1].send_result.finished_at - lease.claimed_at).total_seconds())
    events_per_request = len(outcomes) / size
    have_all_failed = all(attempt.outcome.health == "failure" for attempt in outcomes)
    recent_from = lease.claimed_at - RECENT_FAILURE_PERIOD
    return Sample(
        responsiveness=get_worst_responsiveness(attempt.responsiveness for attempt in outcomes),
        size=size,
        has_success=any(attempt.result.ok for attempt in outcomes),
        seconds=seconds,
        open_count=open_count,
        finished_count=max(size, open_count - still_open_count),
        overtaken_count=still_open_count - still_open.get(lease.token.hex, 0),
        success_count=(state.delivered - endpoint.state.delivered) / events_per_request,
        claimed_limit=endpoint.state.window,
        consecutive_failures=state.consecutive_failures + size if have_all_failed else 0,
        has_failed_recently=(state.last_failure_at or EPOCH) > recent_from,
        was_held_recently=(state.hold_until or EPOCH) > recent_from,
        average_seconds=(state.latency_ms or 0) / 1000,
        idle_seconds=seconds if state.idle_latency_ms is None else state.idle_latency_ms / 1000,
    )


def _count_claims(state: EndpointState) -> dict[str, int]:
    return {token: count for token, (_, count) in (state.claims or {}).items()}
