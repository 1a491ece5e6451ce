"""Operator actions that run alongside deliveries. Each function loops in its own thread until `stopped`."""

import random
import threading
from collections.abc import Callable

from django.db import connections

from tests.e2e.invariants import rows
from tests.e2e.settings import ALIAS
from tests.e2e.stage import Stage
from webhooks_app.actions.deliveries.cancel import FinalState, finish_pending_batch
from webhooks_app.actions.endpoints.lifecycle import pause, resume
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.retention.prune import prune
from webhooks_app.core.states import CANCELLED
from webhooks_app.models import Endpoint

Person = Callable[[Stage, threading.Event], None]


def _again(work: Callable[[Stage], None]) -> Person:
    def repeat_action(stage: Stage, stopped: threading.Event) -> None:
        try:
            while not stopped.wait(0.05):
                work(stage)
        finally:
            connections[ALIAS].close()

    return repeat_action


def _any_endpoint() -> Endpoint:
    return random.choice(list(Endpoint.objects.using(ALIAS).all()))


@_again
def prune_often(stage: Stage) -> None:
    """Prune expired data."""
    prune(max_seconds=1.0)


@_again
def cancel_some(stage: Stage) -> None:
    """Cancel a few pending deliveries, as a bulk action does."""
    found = rows(
        """SELECT endpoint_id, array_agg(id) FROM webhooks_app_delivery
        WHERE state = 'pending' AND id %% 17 = 0 GROUP BY endpoint_id"""
    )
    for endpoint_id, keys in found:
        finish_pending_batch(endpoint_id, FinalState(CANCELLED, ""), only=keys)


@_again
def pause_and_resume(stage: Stage) -> None:
    """Pause an endpoint briefly."""
    endpoint = _any_endpoint()
    pause(stage.actor, endpoint)
    resume(stage.actor, endpoint)


@_again
def edit_endpoints(stage: Stage) -> None:
    """Change how many requests an endpoint may have in flight."""
    update_endpoint(stage.actor, _any_endpoint(), {"max_in_flight": random.randint(5, 20)})
