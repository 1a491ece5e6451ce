"""How long the calls that set up an integration take in each interface, compared with plain Django."""

import time
from collections.abc import Callable, Iterator
from functools import partial
from statistics import median
from typing import Any, Final

from django.contrib.auth.models import User
from django.db import connection
from django.test import Client
from django.urls import reverse

import webhooks_app
from bench import filling, plain_integrations, plain_queue, sample
from bench.benchmarks import Run
from bench.benchmarks.model_backfill import add_order
from bench.benchmarks.model_writes import configure
from bench.models import Item
from bench.results import Result, at_most
from bench.stage import BenchError
from bench.urls import CUSTOMER
from webhooks_app import endpoints
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.connect.bindings import registry
from webhooks_app.worker import inline

type Call = Callable[[], object]

TENANT: Final = "tenant"


def compare_with_views(run: Run) -> Iterator[Result]:
    """Alternate between the app and plain code, for a tenant with few and with many rows and events."""
    for size, count in (("small", 10), ("large", run.size(20_000, 100))):
        with run.stage() as stage, configure():
            for name, calls in _prepare_calls(count, stage.receiver.endpoint("fast")).items():
                yield compare(f"integrations_{name}_{size}", *calls, round_count=run.size(50, 3))
            del registry[Item]


def compare(name: str, call: Call, plain_call: Call, *, round_count: int) -> Result:
    """Alternate between two calls, and compare their median times."""
    rounds = [(_time(call), _time(plain_call)) for _ in range(round_count)]
    app_ms, plain_ms = map(median, zip(*rounds, strict=True))
    figures = {"app_ms": app_ms, "plain_ms": plain_ms, "ratio": app_ms / plain_ms}
    return Result(name, {key: round(value, 1) for key, value in figures.items()}, (at_most("ratio", 2),))


def _prepare_calls(count: int, url: str) -> dict[str, tuple[Call, Call]]:
    order = add_order(count)
    webhooks_app.event_type(sample.TYPE)
    webhooks_app.connect_model(
        Item,
        events={"created": "item.created"},
        serializer=lambda item: {"sku": item.sku},
        tenant=lambda _: TENANT,
        backfill=lambda _: order.lines.all(),
    )
    save = partial(endpoints.update_or_create, url, ["item.created"], TENANT, external_id="crm")
    endpoint = save().endpoint
    key = create_api_key(
        operator("command", "bench"), scope="tenant", scope_id=TENANT, permissions=PERMISSIONS, name="bench"
    ).key
    backlogged, _ = endpoints.create_endpoint(url, [sample.TYPE], TENANT)
    filling.commit_events([TENANT] * count)
    inline.fan_out()
    plain_queue.fill(key, count)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE")

    api = Client(headers={"authorization": f"Bearer {key}", "host": "localhost"})
    portal = log_in(User.objects.create_user(CUSTOMER))
    admin = log_in(User.objects.create_superuser("staff"))
    post = partial(api.post, content_type="application/json")
    count_view = partial(api.get, f"/plain/count/{order.pk}")
    body = {"url": url, "events": ["item.created"], "external_id": "crm"}
    patch = partial(api.patch, f"/v1/webhooks/{backlogged.public_id}", content_type="application/json")
    # A type is added and removed again, so each round checks the backlog, and cancels nothing.
    subscriptions = ([sample.TYPE, "item.created"], [sample.TYPE])
    return {
        "narrow_python": (
            lambda: [endpoints.update(backlogged, event_types=events) for events in subscriptions][-1],
            lambda: [plain_integrations.save("crm", str(events)) for events in subscriptions][-1],
        ),
        "narrow_api": (
            lambda: [patch({"events": events}) for events in subscriptions][-1],
            lambda: [post("/plain/save", {"number": "crm", "note": str(events)}) for events in subscriptions][
                -1
            ],
        ),
        "count_python": (
            partial(endpoints.count_backfill, endpoint),
            partial(plain_integrations.count_rows, order.pk),
        ),
        "count_api": (partial(api.get, f"/v1/webhooks/{endpoint.public_id}/backfill/count"), count_view),
        "count_portal": (
            partial(portal.get, reverse("webhooks_portal:backfill", args=[endpoint.public_id])),
            count_view,
        ),
        "count_admin": (
            partial(admin.get, f"/admin/webhooks_app/endpoint/{endpoint.pk}/do/backfill/"),
            count_view,
        ),
        "save_python": (save, partial(plain_integrations.save, "crm", url)),
        "save_api": (
            partial(post, "/v1/webhooks/update-or-create", body),
            partial(post, "/plain/save", {"number": "crm", "note": url}),
        ),
        "samples_api": (
            partial(api.get, f"/v1/event-types/{sample.TYPE}/samples"),
            partial(api.get, "/plain/samples"),
        ),
    }


def log_in(user: User) -> Client:
    """Return a client with the user's session."""
    client = Client(headers={"host": "localhost"})
    client.force_login(user)
    return client


def _time(call: Call) -> float:
    """Return the elapsed milliseconds, which include the database's work."""
    started = time.perf_counter()
    result: Any = call()
    seconds = time.perf_counter() - started
    if getattr(result, "status_code", 200) != 200:
        raise BenchError(f"{result.request['PATH_INFO']}: {result.status_code} {result.text[:300]}")
    return seconds * 1e3
