"""How long an operator's calls take in each interface, compared with plain Django."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from datetime import timedelta
from functools import partial
from io import StringIO

from django.conf import settings
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from django.test import Client, override_settings
from django.utils import timezone

import webhooks_app
from bench import filling, plain_queue, sample
from bench.benchmarks import Run
from bench.benchmarks.integrations import TENANT, Call, compare, log_in
from bench.benchmarks.model_writes import configure
from bench.models import QueuedMessage
from bench.results import Result
from webhooks_app.actions.access.actor import EVENTS_ERASE, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.retention.prune import prune
from webhooks_app.models import EndpointState
from webhooks_app.worker import inline


@dataclass
class _Guest:
    name: str
    email: str


def compare_operations(run: Run) -> Iterator[Result]:
    """Alternate between the app and plain code, with few and with many events and endpoints."""
    for size, count in (("small", 10), ("large", run.size(10_000, 100))):
        with run.stage() as stage, configure():
            filling.add_endpoints(
                [(f"other-{number}", stage.receiver.endpoint("fast")) for number in range(count)]
            )
            for name, calls in _prepare_calls(count).items():
                yield compare(f"operations_{name}_{size}", *calls, round_count=run.size(9, 3))
            with override_settings(WEBHOOKS={**settings.WEBHOOKS, "PAYLOAD_RETENTION_DAYS": 1}):
                remove = partial(prune, now=timezone.now() + timedelta(days=2))
                clear = partial(QueuedMessage.objects.update, body="")
                yield compare(f"operations_remove_payloads_{size}", remove, clear, round_count=1)
    with run.stage(), configure():
        webhooks_app.event_type("guest.created", schema=_Guest, personal=["email"])
        for size, count in (("small", 1), ("large", 200)):
            guests = [_Guest("Ann", "ann@example.com")] * count
            calls = partial(_emit, guests), partial(_emit, list(map(asdict, guests)))
            yield compare(f"operations_emit_nested_{size}", *calls, round_count=run.size(200, 3))


def _prepare_calls(count: int) -> dict[str, tuple[Call, Call]]:
    actor = operator("command", "bench")
    key = create_api_key(actor, scope="tenant", scope_id=TENANT, permissions=[EVENTS_ERASE]).key
    filling.commit_events([TENANT] * count)
    inline.fan_out()
    plain_queue.fill(key, count)
    filling.analyze()
    api = Client(headers={"authorization": f"Bearer {key}", "host": "localhost"})
    admin = log_in(User.objects.create_superuser("staff"))
    selection = {"tenant_id": TENANT}
    count_view = partial(api.get, "/plain/messages/count")
    command = partial(call_command, stdout=StringIO(), skip_checks=True)
    return {
        "count_erasure_api": (
            partial(api.post, "/v1/erasures", selection, content_type="application/json"),
            count_view,
        ),
        "count_erasure_admin": (
            partial(admin.post, "/admin/webhooks_app/event/erase/", selection),
            count_view,
        ),
        "count_erasure_command": (
            partial(command, "webhooks_erase", tenant=TENANT),
            QueuedMessage.objects.count,
        ),
        "pause_python": (
            lambda: (webhooks_app.pause_sending(), webhooks_app.resume_sending()),
            _pause_plainly,
        ),
        "pause_command": (
            lambda: [command("webhooks_sending", action) for action in ("pause", "resume")],
            _pause_plainly,
        ),
    }


def _pause_plainly() -> None:
    for paused_at in (timezone.now(), None):
        EndpointState.objects.update(paused_at=paused_at)


@transaction.atomic
def _emit(guests: Sequence[object]) -> None:
    webhooks_app.emit(sample.TYPE, {"guests": guests}, tenant=TENANT)
