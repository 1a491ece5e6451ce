"""A2A 1.0 push notifications: configuration requests and deliveries."""

import json
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.db import transaction

from tests.conformance.consumer import Consumer
from tests.support.actions.builders import make_endpoint, tenant, together
from tests.support.net.servers import reply
from tests.support.pipeline.driving import tick
from tests.support.pipeline.fixtures import Clock
from webhooks_app.agents import a2a
from webhooks_app.exceptions import InvalidEvent
from webhooks_app.models import Delivery, Endpoint

VECTOR = json.loads((Path(__file__).parents[1] / "vectors" / "a2a.json").read_text("utf-8"))
TASK = VECTOR["config"]["taskId"]
CLIENT = tenant()

Notify = Callable[..., None]


@pytest.fixture
def notify(db: None, django_capture_on_commit_callbacks: Any) -> Notify:
    """Return a function that commits a task update and runs the pipeline."""

    def commit(update: Any, owner: str = "acme") -> None:
        with django_capture_on_commit_callbacks(execute=True), transaction.atomic():
            a2a.notify(update, tenant=owner)

    return commit


def call_method(name: str, actor: Any = CLIENT, **params: Any) -> Any:
    """Return the result or the error of a request."""
    method = f"{name}TaskPushNotificationConfig"
    request = {"jsonrpc": "2.0", "id": 7, "method": method, "params": params}
    response = a2a.answer(actor, request, lambda task_id: True)
    assert (response.pop("jsonrpc"), response.pop("id")) == ("2.0", 7)
    (found,) = response.values()
    return found


def status(state: str, task_id: str = TASK) -> dict[str, Any]:
    return {"statusUpdate": {"taskId": task_id, "status": {"state": f"TASK_STATE_{state}"}}}


def states(consumer: Consumer) -> list[str]:
    bodies = [json.loads(each.body) for each in consumer.requests]
    return [each["statusUpdate"]["status"]["state"].removeprefix("TASK_STATE_") for each in bodies]


def test_update_request_bytes(consumer: Consumer, notify: Notify):
    """The request matches what the official SDK sends."""
    call_method("Create", url=consumer.url, **VECTOR["config"])
    notify(json.loads(VECTOR["body"]))
    (request,) = consumer.requests
    assert request.body.decode() == VECTOR["body"]
    assert request.headers.items() >= VECTOR["headers"].items()


def test_updates_keep_their_order(consumer: Consumer, notify: Notify, clock: Clock):
    """The order survives a client outage, and updates of other tasks are not sent."""
    call_method("Create", url=consumer.url, taskId=TASK)
    consumer.answer(reply("503 Away"))
    for state in ("SUBMITTED", "WORKING", "COMPLETED"):
        notify(status(state))
    notify(status("FAILED", "another"))
    notify(status("FAILED"), "another tenant")
    assert states(consumer) == ["SUBMITTED"]
    clock.ahead += timedelta(minutes=1)
    tick()
    assert states(consumer) == ["SUBMITTED", "SUBMITTED", "WORKING", "COMPLETED"]


def test_configuration_lifecycle(consumer: Consumer, notify: Notify):
    result = call_method("Create", url=consumer.url, **VECTOR["config"])
    shown = {"taskId": TASK, "id": "c", "url": consumer.url, "authentication": {"scheme": "Bearer"}}
    assert result == shown, "without what is secret"
    other = call_method("Create", url=consumer.url, taskId=TASK)
    assert other == {"taskId": TASK, "id": other["id"], "url": consumer.url}
    assert call_method("Create", url=f"{consumer.url}/2", taskId=TASK, id="c")["url"] == f"{consumer.url}/2"
    assert call_method("Get", taskId=TASK, id="c") == {"taskId": TASK, "id": "c", "url": f"{consumer.url}/2"}
    listed = a2a.list_all(CLIENT, {"taskId": TASK})["configs"]
    assert [each["id"] for each in listed] == ["c", other["id"]]
    for _ in range(2):
        assert call_method("Delete", taskId=TASK, id="c") is None
    error = call_method("Get", taskId=TASK, id="c")
    assert (error["code"], error["data"][0]["reason"]) == (-32001, "TASK_NOT_FOUND")
    notify(status("WORKING"))
    (request,) = consumer.requests
    assert "authorization" not in request.headers


def test_configurations_are_isolated_between_clients(consumer: Consumer, db: None):
    call_method("Create", url=consumer.url, **VECTOR["config"])
    other = tenant("other")
    assert call_method("Get", other, taskId=TASK, id="c")["code"] == -32001
    assert a2a.list_all(other, {"taskId": TASK}) == {"configs": []}
    assert call_method("Delete", other, taskId=TASK, id="c") is None
    assert call_method("Get", taskId=TASK, id="c")["id"] == "c"


@pytest.mark.parametrize(
    ("values", "field"),
    [
        ({"url": "http://hooks.customer.com/in"}, "url"),
        ({"url": "https://10.0.0.1/in"}, "url"),
        ({"url": "https://[::1]/in"}, "url"),
        ({"url": None}, "url"),
        ({"taskId": ""}, "taskId"),
        ({"taskId": "a" * 129}, "taskId"),
        ({"id": ["c"]}, "id"),
        ({"token": "a\r\nHost: b"}, "token"),
        ({"token": 7}, "token"),
        ({"authentication": {"credentials": "a"}}, "authentication"),
        ({"authentication": "Bearer"}, "authentication"),
        ({"authentication": {"scheme": "Bearer", "credentials": ["a"]}}, "authentication"),
        ({"token": "a", "authentication": {"scheme": "Bearer", "credentials": "é"}}, "authentication"),
    ],
)
def test_invalid_requests_are_rejected(db: None, consumer: Consumer, values: dict[str, Any], field: str):
    error = call_method("Create", **{"url": consumer.url, "taskId": TASK, **values})
    assert error["code"] == -32602
    assert [each["field"] for each in error["data"][0]["fieldViolations"]] == [field]
    assert not Endpoint.objects.exists()


def test_configuration_ends_with_task(product: Any, consumer: Consumer, notify: Notify, clock: Clock):
    """The configuration counts toward the limit until the client has received the final update."""
    product(MAX_ENDPOINTS=2)
    own = make_endpoint(events=a2a.EVENTS, identity_ids=[])
    call_method("Create", url=consumer.url, taskId=TASK)
    consumer.answer(reply("503 Away"))
    notify(status("CANCELED"))
    assert (
        call_method("Create", url=consumer.url, taskId="next")["data"][0]["reason"] == "WEBHOOK_LIMIT_REACHED"
    )
    clock.ahead += timedelta(minutes=1)
    tick()
    assert Delivery.objects.get().state == "delivered"
    assert call_method("Create", url=consumer.url, taskId="next")["taskId"] == "next"
    assert a2a.list_all(CLIENT, {"taskId": TASK}) == {"configs": []}
    assert Endpoint.objects.filter(pk=own.pk, deleted_at=None).exists()


def test_configuration_expires_unless_renewed(product: Any, consumer: Consumer, notify: Notify, clock: Clock):
    product(MAX_ENDPOINTS=1)
    params = {"url": consumer.url, "taskId": TASK, "id": "c"}
    for state in ("SUBMITTED", "WORKING"):
        a2a.create(CLIENT, params, lifetime=timedelta(hours=3))
        clock.ahead += timedelta(hours=2)
        tick()
        notify(status(state))
    clock.ahead += timedelta(hours=2)
    tick()
    notify(status("INPUT_REQUIRED"))
    assert states(consumer) == ["SUBMITTED", "WORKING"]
    a2a.create(CLIENT, params)
    notify(status("COMPLETED"))
    assert states(consumer) == ["SUBMITTED", "WORKING", "COMPLETED"]


@pytest.mark.parametrize("name", ["Create", "Get", "List", "Delete"])
def test_without_a_task(db: None, consumer: Consumer, name: str):
    plural = "s" if name == "List" else ""
    method = f"{name}TaskPushNotificationConfig{plural}"
    for params, code in (({"taskId": "unknown", "id": "c"}, -32001), ({}, -32602), ([], -32602)):
        response = a2a.answer(CLIENT, {"id": "a", "method": method, "params": params}, lambda _: False)
        assert (response["id"], response["error"]["code"]) == ("a", code)


@pytest.mark.django_db(transaction=True)
def test_concurrent_identical_requests(product: Any, consumer: Consumer):
    """Only one configuration remains, so that the client does not receive duplicates."""
    product(MAX_WAITING_REQUESTS=100)
    params = {"url": consumer.url, "taskId": TASK, "id": "c"}
    found = together(*[lambda: a2a.create(CLIENT, params)] * 4)
    assert found == [params] * 4
    assert a2a.list_all(CLIENT, {"taskId": TASK}) == {"configs": [params]}


def test_with_url_verification_required(product: Any, consumer: Consumer, db: None):
    product(URL_PROOF="challenge")
    assert call_method("Create", url=consumer.url, taskId=TASK)["code"] == -32003


@pytest.mark.parametrize(
    "update",
    [
        {},
        {"status": {"taskId": TASK}},
        {"statusUpdate": None},
        {"statusUpdate": {}},
        {"task": {"taskId": TASK}},
        {"task": {"id": TASK}, "message": {"taskId": TASK}},
    ],
)
def test_invalid_update_is_rejected(db: None, update: Any):
    with pytest.raises(InvalidEvent), transaction.atomic():
        a2a.notify(update, tenant="acme")


def test_credentials_are_optional(consumer: Consumer, notify: Notify):
    assert (
        call_method("Create", url=consumer.url, taskId=TASK, authentication={"scheme": "Bearer"})["taskId"]
        == TASK
    )
    notify(status("WORKING"))
    assert "authorization" not in consumer.requests[0].headers


def test_reader_gets_no_query_string(db: None, consumer: Consumer):
    url = f"{consumer.url}?token=s3cr3t"
    assert a2a.create(CLIENT, {"taskId": TASK, "url": url})["url"] == url
    reader = replace(CLIENT, permissions={"webhooks:read"})
    assert a2a.list_all(reader, {"taskId": TASK})["configs"][0]["url"] == f"{consumer.url}?********"
