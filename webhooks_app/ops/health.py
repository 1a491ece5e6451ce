"""Derive an endpoint's health from its state row, recent attempts and backlog."""

from datetime import datetime
from enum import StrEnum
from functools import cached_property
from urllib.parse import urlsplit

from ..core.causes import Cause, explain_failure
from ..core.health import get_disable_progress
from ..core.untrusted import escape_unprintable
from ..destinations.policy import get_endpoint_policy
from ..models import Delivery, Endpoint
from ..pipeline.scheduling import get_active_claims
from .backlog import Backlog, find_limiting_rate, get_backlog_seconds, measure_backlog
from .sample import Sample, get_latest_failure, sample_attempts

# A delay shorter than this is normal scheduling latency.
NORMAL_DELAY_SECONDS = 1.0


class EndpointStatus(StrEnum):
    """An endpoint's overall status, which combines its settings and recent results."""

    DELETED = "Deleted"
    OFF = "Off"  # The endpoint is disabled.
    PAUSED = "Paused"
    FAILING = "Failing"
    WORKING = "Working"
    NEW = "New"  # The endpoint is not failing, but has had no successful delivery or test yet.


def get_endpoint_status(endpoint: Endpoint) -> EndpointStatus:
    """Return an endpoint's status. States that stop delivery take precedence over recent results."""
    state = endpoint.state
    conditions = {
        EndpointStatus.DELETED: endpoint.deleted_at is not None,
        EndpointStatus.OFF: not state.enabled,
        EndpointStatus.PAUSED: state.paused_at is not None,
        EndpointStatus.FAILING: state.is_failing,
        EndpointStatus.WORKING: (state.last_success_at or state.tested_at) is not None,
    }
    return next(
        (endpoint_status for endpoint_status, applies in conditions.items() if applies), EndpointStatus.NEW
    )


def format_owner_possessive(endpoint: Endpoint) -> str:
    """Return the possessive that starts a failure message, such as "Acme's".

    Call `attach_owner_names()` on the endpoint first.
    """
    return f"{escape_unprintable(endpoint.owner_name)}'s" if endpoint.owner_name else "The receiver's"


def get_failure_cause(alias: str, endpoint: Endpoint, possessive: str = "The receiver's") -> Cause | None:
    """Return why an endpoint is failing, or None. This runs one query for a failing endpoint."""
    if not endpoint.state.is_failing:
        return None
    host = urlsplit(endpoint.url).hostname or ""
    return explain_failure(
        get_latest_failure(alias, endpoint), possessive=possessive, host=host, url=endpoint.url
    )


class Health:
    """Computed health data for an endpoint. Load the endpoint with `select_related("state")`.

    Only the cached properties query the database. Each query reads a bounded part of an index.
    """

    def __init__(self, alias: str, endpoint: Endpoint, now: datetime) -> None:
        self.endpoint = endpoint
        self._alias, self._now = alias, now

    @property
    def disable_progress(self) -> float | None:
        """Progress toward automatic disabling, from 0 to 1, or None if the policy never disables."""
        rule = get_endpoint_policy(self.endpoint).auto_disable
        return (
            None
            if rule is None
            else min(1.0, get_disable_progress(rule, self.endpoint.state.health, self._now))
        )

    @property
    def window(self) -> int:
        """The current concurrency limit."""
        return min(self.endpoint.state.window, self.endpoint.max_in_flight)

    @property
    def hold_until(self) -> datetime | None:
        """The end of a delay that the receiver requested, or None if there is no such delay."""
        until = self.endpoint.state.hold_until
        return until if until and until > self._now else None

    @property
    def delivering(self) -> bool:
        """Whether a worker holds an unexpired claim, which means that requests are in flight."""
        return bool(get_active_claims(self.endpoint.state, self._now))

    @property
    def owner(self) -> str | None:
        """The name of the worker process that is sending to an ordered endpoint, or None.

        Despite its name, this property is unrelated to the tenant or partner that owns the endpoint. The name
        is returned while the process's claim on the endpoint is valid or requests are in flight.
        """
        state = self.endpoint.state
        is_claimed = self.delivering or (state.owner_until is not None and state.owner_until > self._now)
        return state.owner if is_claimed and state.owner else None

    @cached_property
    def ever_matched(self) -> bool:
        """Whether any event has matched the endpoint. This runs at most one query.

        An endpoint with a misspelled event type or tenant ID is sent nothing, so it never fails. This
        property is how a user can notice such a mistake.
        """
        state = self.endpoint.state
        has_counts = any((state.delivered, state.retried, state.failed, state.dead_lettered))
        return has_counts or Delivery.objects.using(self._alias).filter(endpoint=self.endpoint).exists()

    @cached_property
    def cause(self) -> Cause | None:
        """The cause of the current failure and who can fix it, or None if the endpoint is not failing."""
        return get_failure_cause(self._alias, self.endpoint)

    @cached_property
    def sample(self) -> Sample:
        """A summary of recent attempts. This runs one query."""
        return sample_attempts(self._alias, self.endpoint.pk, self._now)

    @cached_property
    def backlog_seconds(self) -> float:
        """How long the oldest due delivery has been due. This runs one query."""
        return get_backlog_seconds(self._alias, self.endpoint.pk, self._now)

    @cached_property
    def limited_by(self) -> str | None:
        """The rate limit that is delaying deliveries, if any. None during a receiver-requested delay."""
        is_delayed = self.backlog_seconds > NORMAL_DELAY_SECONDS and self.hold_until is None
        return find_limiting_rate(self._alias, self.endpoint, self._now) if is_delayed else None

    @cached_property
    def lag(self) -> Backlog:
        """The number of pending deliveries and how overdue the oldest one is. This runs two queries."""
        return measure_backlog(self._alias, self.endpoint.pk, self._now)
