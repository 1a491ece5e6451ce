"""The state machine of an endpoint's circuit breaker.

A probe is a request that tests the receiver while other deliveries are held. A round is a group of probes
that are sent together. The breaker has three states:

- ``closed``: All requests are sent. Too many consecutive failures open the breaker.
- ``open``: Deliveries are held, except for a periodic round of probes.
- ``half_open``: One failure reopens the breaker, and enough successes close it.

The policy's ``probes_to_half_open`` determines how an open breaker recovers:

- If it is 0, the breaker becomes half-open after a delay, and still sends only probes. Enough successful
  probes in a round close the breaker, even if other probes in that round failed.
- Otherwise, that number of successful probes makes the breaker half-open. Regular deliveries then resume, and
  their results determine whether the breaker closes.
"""

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Literal

from .health import Health
from .policies import Breaker

CLOSED, OPEN, HALF_OPEN = "closed", "open", "half_open"

# The requests that the breaker allows: all requests, one round of probes, or none.
Admission = Literal["all", "probe", "none"]

# These errors open the breaker immediately, because every event would fail until the configuration is fixed.
_CONFIGURATION_ERRORS = frozenset({"unauthorized", "target_missing"})


@dataclass(frozen=True, slots=True)
class BreakerSnapshot:
    """The stored state of a circuit breaker.

    Attributes:
        at: When the state last changed. If ``probes_to_half_open`` is 0, the breaker switches between open
            and half-open for every round of probes. Those switches do not update this time.
        error: The error code that opened the breaker.
        successes: The number of consecutive successes in the current state.
        probe_at: The earliest time for the next probe.
    """

    state: str = CLOSED
    at: datetime | None = None
    error: str = ""
    successes: int = 0
    probe_at: datetime | None = None


def get_allowed_requests(
    breaker: Breaker | None, snapshot: BreakerSnapshot, now: datetime, *, probing: bool
) -> Admission:
    """Return whether the endpoint can be sent all requests, one round of probes, or nothing.

    ``probing`` is true while a round of probes is in flight and its lease has not expired.
    """
    if breaker is None or snapshot.state == CLOSED:
        return "all"
    if snapshot.state == HALF_OPEN and breaker.probes_to_half_open:
        return "all"
    is_too_early = snapshot.probe_at is not None and now < snapshot.probe_at
    return "none" if probing or is_too_early else "probe"


def begin_probe(breaker: Breaker, snapshot: BreakerSnapshot, now: datetime) -> BreakerSnapshot:
    """Return the state after a round of probes starts. The caller stores it together with the lease.

    The next round is scheduled here, ``probe_seconds`` from now, so that the interval also applies if this
    round never finishes or has an internal error.
    """
    half_opens_after_delay = breaker.probes_to_half_open == 0
    if snapshot.state == CLOSED or (snapshot.state == HALF_OPEN and not half_opens_after_delay):
        return snapshot
    next_probe_at = _add_seconds(now, breaker.probe_seconds)
    if snapshot.state == OPEN and half_opens_after_delay:
        return BreakerSnapshot(HALF_OPEN, snapshot.at, snapshot.error, probe_at=next_probe_at)
    return replace(snapshot, probe_at=next_probe_at)


def get_probe_retry_time(breaker: Breaker, at: datetime) -> datetime:
    """Return the next due time of a delivery that failed as a probe at ``at``.

    The delivery skips the next few rounds, so that other deliveries or `webhook.ping` events are sent as
    probes instead. Without this delay, an event that the receiver always rejects could be chosen for every
    round, because probes do not use up its attempts. The breaker would then never close.
    """
    rounds = breaker.probes_to_half_open + 2
    return _add_seconds(at, rounds * max(breaker.open_seconds, breaker.probe_seconds))


def apply_attempt(
    breaker: Breaker | None,
    snapshot: BreakerSnapshot,
    *,
    health: Health,
    probe: bool,
    consecutive: int,
    error: str,
    at: datetime,
) -> BreakerSnapshot:
    """Return the breaker's state after an attempt.

    Args:
        health: The attempt's effect on endpoint health. ``"none"`` leaves the state unchanged.
        probe: Whether the attempt was a probe of the current round.
        consecutive: The number of consecutive failures, including this attempt.
        error: The attempt's error code, which is stored if it opens the breaker.
        at: When the attempt finished.
    """
    if health == "none":
        return snapshot
    if breaker is None:
        # The breaker may have been removed from the policy while it was open.
        return snapshot if snapshot.state == CLOSED else BreakerSnapshot(CLOSED, at)
    if snapshot.state == CLOSED:
        should_open = health == "failure" and (
            consecutive >= breaker.failures or error in _CONFIGURATION_ERRORS
        )
        return _open_breaker(breaker, error, at) if should_open else snapshot
    half_opens_after_delay = breaker.probes_to_half_open == 0
    # While the breaker admits only probes, the results of other requests are ignored.
    if not probe and (snapshot.state == OPEN or half_opens_after_delay):
        return snapshot
    if snapshot.state == OPEN and not half_opens_after_delay:
        return _apply_probe(breaker, snapshot, health, at)
    if health == "failure":
        reopened = _open_breaker(breaker, error, at)
        return replace(reopened, at=snapshot.at) if half_opens_after_delay else reopened
    return _apply_success(breaker, snapshot, at)


def _open_breaker(breaker: Breaker, error: str, at: datetime) -> BreakerSnapshot:
    return BreakerSnapshot(OPEN, at, error, probe_at=_add_seconds(at, breaker.open_seconds))


def _apply_probe(
    breaker: Breaker, snapshot: BreakerSnapshot, health: Health, at: datetime
) -> BreakerSnapshot:
    """Return the state of an open breaker after a probe that can make it half-open."""
    if health == "failure":
        return replace(snapshot, successes=0, probe_at=_add_seconds(at, breaker.probe_seconds))
    successes = snapshot.successes + 1
    if successes >= breaker.probes_to_half_open:
        return BreakerSnapshot(HALF_OPEN, at, snapshot.error)
    return replace(snapshot, successes=successes, probe_at=_add_seconds(at, breaker.probe_seconds))


def _apply_success(breaker: Breaker, snapshot: BreakerSnapshot, at: datetime) -> BreakerSnapshot:
    successes = snapshot.successes + 1
    if successes >= breaker.successes_to_close:
        return BreakerSnapshot(CLOSED, at)
    probe_at = at if breaker.probes_to_half_open == 0 else None
    return BreakerSnapshot(HALF_OPEN, snapshot.at, snapshot.error, successes, probe_at)


def _add_seconds(at: datetime, seconds: float) -> datetime:
    return at + timedelta(seconds=seconds)
