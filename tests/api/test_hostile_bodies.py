"""An invalid body costs no more to process than a valid one, for every request field."""

import gc
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

import pytest
from rest_framework import serializers

from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.api.every import operations
from webhooks_app.api import parsers
from webhooks_app.api.exceptions import MAX_ERRORS
from webhooks_app.api.serializers.fields import Array
from webhooks_app.api.views.base import LARGE_BODY_BYTES, MAX_REQUEST_BYTES
from webhooks_app.api.views.events import MAX_BATCH_BYTES

EVENT = {"type": "order.paid", "data": {}}
WEBHOOK = {"url": "https://x.hooks.test/", "events": ["*"]}
MARGIN_BYTES = 1_000
MANY = [0] * ((MAX_REQUEST_BYTES - MARGIN_BYTES) // 3)
LISTS: list[Any] = [[]] * ((MAX_REQUEST_BYTES - MARGIN_BYTES) // 4)
UNKNOWN_FIELDS = {f"member {index}": 0 for index in range((MAX_REQUEST_BYTES - MARGIN_BYTES) // 20)}
LARGE_BATCH = [{f"x{index}": 0 for index in range((MAX_BATCH_BYTES - MARGIN_BYTES) // 500 // 12)}] * 500
HOSTILE = {
    "events that are none": ("/events/batch", {"events": MANY}),
    "strange members of many events": ("/events/batch", {"events": LARGE_BATCH}),
    "strange members of an event": ("/events", {**EVENT, **UNKNOWN_FIELDS}),
    "patterns": ("/webhooks", {**WEBHOOK, "events": MANY}),
    "identities": ("/webhooks", {**WEBHOOK, "identity_ids": MANY}),
    "headers": ("/webhooks", {**WEBHOOK, "headers": MANY}),
    "waits": ("/webhooks", {**WEBHOOK, "policy_overrides": {"waits": LISTS}}),
    "statuses": ("/webhooks", {**WEBHOOK, "policy_overrides": {"retried": LISTS}}),
    "warnings": ("/webhooks", {**WEBHOOK, "policy_overrides": {"auto_disable": {"warnings": LISTS}}}),
    "strange overrides": ("/webhooks", {**WEBHOOK, "policy_overrides": UNKNOWN_FIELDS}),
    "ids to replay": ("/webhooks/{id}/replay", {"event_ids": MANY}),
}
CLOUDEVENTS = "application/cloudevents-batch+json"


def count_drf_calls(call: Callable[[], Any]) -> int:
    """Count the DRF function calls that a call causes."""
    count = 0

    def record_call(frame: FrameType, event: str, _: Any) -> None:
        nonlocal count
        count += event == "call" and "rest_framework" in frame.f_code.co_filename

    before = sys.getprofile()
    sys.setprofile(record_call)
    try:
        call()
    finally:
        sys.setprofile(before)
    return count


def get_rejection(api: Api, path: str, body: Any, kind: str = "application/json") -> None:
    response = api.send("POST", path, body, kind)
    assert response.json()["code"] == "invalid_request"
    assert 0 < len(response.json()["errors"]) <= MAX_ERRORS


@pytest.mark.slow
@pytest.mark.django_db
def test_invalid_body_costs_no_more_than_valid_body(mine: Api) -> None:
    right = count_drf_calls(lambda: mine.post("/events/batch", {"events": [EVENT] * 500}))
    endpoint = rows.endpoint("a").public_id
    for name, (path, body) in HOSTILE.items():
        where = path.replace("{id}", endpoint)
        assert count_drf_calls(lambda where=where, body=body: get_rejection(mine, where, body)) <= right, name
    for batch in (MANY, LARGE_BATCH, [{name.upper(): 0 for name in LARGE_BATCH[0]}] * 500):
        assert (
            count_drf_calls(lambda batch=batch: get_rejection(mine, "/events", batch, CLOUDEVENTS)) <= right
        )


@pytest.mark.slow
@pytest.mark.django_db
@pytest.mark.parametrize("wrong", [[], ["wrong"]])
@pytest.mark.parametrize("kind", ["application/json", CLOUDEVENTS])
def test_body_is_freed_after_response(api: Callable[..., Api], kind: str, wrong: Any) -> None:
    """Eight 5 MiB requests would otherwise hold a gigabyte until garbage collection."""
    caller, mark = api("tenant:a"), "only here"
    events = [{**EVENT, "data": {mark: [[]]}, "id": "1", "source": "/", "specversion": "1.0"}, *wrong]
    path, body = ("/events", events) if kind == CLOUDEVENTS else ("/events/batch", {"events": events})
    gc.collect()
    gc.disable()
    try:
        caller.send("POST", path, body, kind)
        left = [each for each in gc.get_objects() if type(each) is dict and mark in each]
        assert left == [events[0]["data"]]
    finally:
        gc.enable()


def test_array_validation_stops_at_max_errors() -> None:
    with pytest.raises(serializers.ValidationError) as caught:
        Array(child=serializers.IntegerField(), max_length=1_000).run_validation(["x"] * 1_000)
    assert list(caught.value.detail) == list(range(MAX_ERRORS))


def fields(field: Any) -> Iterator[Any]:
    """Yield a field of a request and everything in it."""
    yield field
    inner = [getattr(field, "child", None), getattr(field, "object_serializer", None)]
    for each in [*getattr(field, "fields", {}).values(), *filter(None, inner)]:
        yield from fields(each() if isinstance(each, type) else each)


OPERATIONS = [operation for _, _, operation in operations()]


@pytest.mark.parametrize("operation", OPERATIONS, ids=[each.id for each in OPERATIONS])
def test_every_request_field_checks_size_first(operation: Any) -> None:
    """DRF's list fields read every item first, and its string fields read every character."""
    for shape in filter(None, (operation.request, operation.query, *operation.media_types.values())):
        for field in fields(shape()):
            reader = type(field).to_internal_value
            assert reader.__module__.startswith("webhooks_app."), field
            if isinstance(field, serializers.CharField | serializers.ListField):
                assert field.max_length, field


@pytest.mark.django_db
def test_large_body_concurrency_is_limited_overall_and_per_tenant(
    api: Callable[..., Api], monkeypatch: pytest.MonkeyPatch
) -> None:
    large = b"{}" + b" " * LARGE_BODY_BYTES
    first, second, third = (api(f"tenant:{name}") for name in "abc")
    meanwhile = iter([(first, large), (second, large), (third, large), (third, b"{}")])
    responses: list[tuple[int, Any]] = []

    def send_next() -> None:
        for caller, body in meanwhile:
            response = caller.post("/events/batch", body)
            responses.append((response.status_code, response.json()["details"].get("bucket")))

    def loads(raw: bytes) -> Any:
        send_next()
        return parse(raw)

    parse = parsers.loads
    monkeypatch.setattr(parsers, "loads", loads)
    assert first.post("/events/batch", large).status_code == 400
    # In order: the first tenant's second body, a third tenant's body while two are being parsed, a small
    # body, and the second tenant's body.
    assert responses == [(429, "process"), (429, "process"), (400, None), (400, None)]
    assert third.post("/events/batch", large).status_code == 400
