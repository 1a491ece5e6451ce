"""Helpers that create ordered endpoints and check the invariants of ordering groups (the `lane` column)."""

import threading
import time
from collections import defaultdict
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from django.utils import timezone

from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Delivery, Endpoint
from webhooks_app.net.request import Request
from webhooks_app.pipeline.work import Lease

from .copies import copies
from .driving import waiting
from .factories import EndpointFactory, emit_for
from .receiver import OK, Answer, headers_of


def ordered(ordering: str, **values: Any) -> Endpoint:
    """Create an endpoint with this ordering and a high concurrency limit."""
    return EndpointFactory(ordering=ordering, **{"state__window": 100, **values})


def owned(endpoint: Endpoint, owner: str, count: int = 1, **values: Any) -> list[Delivery]:
    """Create due deliveries for one sequence owner, and return them oldest first."""
    return waiting(endpoint, count, owner=("order", owner), **values)


def emit_owned(endpoint: Endpoint, owner: str, count: int = 1) -> list[str]:
    """Commit events for one sequence owner, and return their IDs."""
    return [ref.id for ref in emit_for(endpoint, count, owner=("order", owner))]


def ids_of(rows: Sequence[Delivery]) -> list[str]:
    """Return the event ids of deliveries."""
    return [row.event.public_id for row in rows]


def send_groups_of(lease: Lease) -> list[list[int]]:
    """Return the primary keys of the deliveries in each send group of a lease."""
    return [[job.id for job in group] for group in lease.groups]


def crowd(endpoint: Endpoint, lane: str, count: int) -> None:
    """Append due deliveries directly to an ordering group, which is faster than fanning out events."""
    last = Delivery.objects.order_by("-position").values_list("position", flat=True).first() or 0
    now = timezone.now()
    first = Delivery.objects.create(
        endpoint=endpoint,
        event_id=-last - 1,
        priority=Delivery.Priority.ORDERED,
        due_at=now - timedelta(hours=1),
        position=last + 1,
        lane=lane,
        occurred_at=now,
        created_at=now,
        started_at=now,
    )
    copies(first, count - 1, event_id="event_id - n", position="position + n")


def check_lanes() -> None:
    """Assert that the oldest pending delivery of each ordering group has a `due_at`."""
    rows = Delivery.objects.filter(state="pending", lane__isnull=False).order_by("position")
    heads: dict[tuple[int, str | None], Delivery] = {}
    for row in rows:
        heads.setdefault((row.endpoint_id, row.lane), row)
        assert row.priority == Delivery.Priority.ORDERED
    assert not [head for head in heads.values() if head.due_at is None]


class Watch:
    """A response callback that records the request order in each ordering group and detects overlaps.

    `pause` is the response time in seconds. `answers` holds a sequence of responses for each listed event.
    """

    def __init__(self, lanes: dict[str, str], *, pause: float = 0.0) -> None:
        self.lanes, self.pause = lanes, pause
        self.answers: dict[str, list[Answer]] = {}
        self.seen: dict[str, list[str]] = defaultdict(list)
        self.overlaps: list[str] = []
        self.most = 0
        self._open: set[str] = set()
        self._lock = threading.Lock()

    def emit(self, endpoint: Endpoint, owner: str, count: int, *, lane: str = "") -> list[str]:
        """Commit events for one owner and register their ordering group. Early requests wait for that."""
        with self._lock:
            ids = emit_owned(endpoint, owner, count)
            self.lanes.update(dict.fromkeys(ids, lane))
        return ids

    def __call__(self, request: Request) -> AttemptResult:
        event_id = headers_of(request)["webhook-id"]
        with self._lock:
            lane = self.lanes[event_id]
            if lane in self._open:
                self.overlaps.append(lane)
            self._open.add(lane)
            self.most = max(self.most, len(self._open))
            self.seen[lane].append(event_id)
        time.sleep(self.pause)
        with self._lock:
            self._open.discard(lane)
            responses = self.answers.get(event_id)
            response = responses.pop(0) if responses else OK
        return response if isinstance(response, AttemptResult) else response(request)
