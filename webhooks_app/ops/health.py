"""How an endpoint does: what its newest attempts and its backlog add to its state row."""

from datetime import datetime
from enum import StrEnum
from functools import cached_property
from urllib.parse import urlsplit

from ..core.causes import Cause, cause_of
from ..core.health import progress
from ..core.untrusted import printable
from ..destinations.policy import policy_of
from ..models import Delivery, Endpoint
from ..pipeline.scheduling import live_claims
from .backlog import Backlog, backlog, backlog_seconds, limited_by
from .sample import Sample, latest_failure, sample

# Seconds from which on a due delivery waits for something, and not just for its turn.
LATE = 1.0


class Situation(StrEnum):
    """How a webhook does, in one word; being enabled is a setting, and says nothing of it."""

    DELETED = "Deleted"
    OFF = "Off"
    PAUSED = "Paused"
    FAILING = "Failing"
    WORKING = "Working"
    NEW = "New"


def situation_of(endpoint: Endpoint) -> Situation:
    """Return how an endpoint does; what keeps everything back goes before how requests end."""
    state = endpoint.state
    found = {
        Situation.DELETED: endpoint.deleted_at is not None,
        Situation.OFF: not state.enabled,
        Situation.PAUSED: state.paused_at is not None,
        Situation.FAILING: state.is_failing,
        Situation.WORKING: (state.last_success_at or state.tested_at) is not None,
    }
    return next((situation for situation, is_so in found.items() if is_so), Situation.NEW)


def whose(endpoint: Endpoint) -> str:
    """Return how a sentence about an endpoint's receiver begins, once `name_owners` has named its owner."""
    return f"{printable(endpoint.owner_name)}'s" if endpoint.owner_name else "The receiver's"


def why_it_fails(alias: str, endpoint: Endpoint, whose: str = "The receiver's") -> Cause | None:
    """Return why an endpoint fails now, None while it works; one query, when it fails."""
    if not endpoint.state.is_failing:
        return None
    host = urlsplit(endpoint.url).hostname or ""
    return cause_of(latest_failure(alias, endpoint), whose=whose, host=host)


class Health:
    """What is not simply a column of an endpoint that comes with its state.

    A property asks the database only if it says so, once, and for a bounded part of an index.
    """

    def __init__(self, alias: str, endpoint: Endpoint, now: datetime) -> None:
        self.endpoint = endpoint
        self._alias, self._now = alias, now

    @property
    def disable_progress(self) -> float | None:
        """How near lasting failure has brought it to being disabled: 0 to 1; None: its policy never does."""
        rule = policy_of(self.endpoint).auto_disable
        return None if rule is None else min(1.0, progress(rule, self.endpoint.state.health, self._now))

    @property
    def window(self) -> int:
        """How many requests it may have open now."""
        return min(self.endpoint.state.window, self.endpoint.max_in_flight)

    @property
    def hold_until(self) -> datetime | None:
        """Until when its receiver asked for silence; None when that is over."""
        until = self.endpoint.state.hold_until
        return until if until and until > self._now else None

    @property
    def delivering(self) -> bool:
        """Whether requests to it are under way: a claim that its row knows has not lapsed."""
        return bool(live_claims(self.endpoint.state, self._now))

    @property
    def owner(self) -> str | None:
        """The node that an ordered endpoint belongs to, while its claim lasts or requests are open."""
        state = self.endpoint.state
        owned = self.delivering or (state.owner_until is not None and state.owner_until > self._now)
        return state.owner if owned and state.owner else None

    @cached_property
    def ever_matched(self) -> bool:
        """Whether there has been any event for it; one query at most.

        An endpoint whose event type or tenant is misspelt looks healthy for ever.
        """
        state = self.endpoint.state
        has_counts = any((state.delivered, state.retried, state.failed, state.dead_lettered))
        return has_counts or Delivery.objects.using(self._alias).filter(endpoint=self.endpoint).exists()

    @cached_property
    def cause(self) -> Cause | None:
        """Why it fails now, and who can mend it; None while it works. One query, when it fails."""
        return why_it_fails(self._alias, self.endpoint)

    @cached_property
    def sample(self) -> Sample:
        """Its newest attempts; one query."""
        return sample(self._alias, self.endpoint.pk, self._now)

    @cached_property
    def backlog_seconds(self) -> float:
        """How long the delivery that has been due longest waits; one query."""
        return backlog_seconds(self._alias, self.endpoint.pk, self._now)

    @cached_property
    def limited_by(self) -> str | None:
        """The rate limit that due deliveries wait for; None while the receiver's silence holds them."""
        limited = self.backlog_seconds > LATE and self.hold_until is None
        return limited_by(self._alias, self.endpoint, self._now) if limited else None

    @cached_property
    def lag(self) -> Backlog:
        """Its open deliveries; two queries."""
        return backlog(self._alias, self.endpoint.pk, self._now)
