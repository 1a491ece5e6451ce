"""Idempotency-Key: replayed responses, conflicts and stored records."""

import base64
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth import get_user_model
from django.db import DatabaseError, OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import QuerySet
from django.http import HttpResponse
from django.test import Client

from tests.support.api import rows
from tests.support.api.client import ROOT, Api, check_problem, errors
from tests.support.api.every import authenticated_paths
from tests.support.pipeline.driving import committed
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.api import idempotency
from webhooks_app.api.views import webhooks
from webhooks_app.models import ApiKey, Endpoint, EndpointSecret, IdempotencyRecord, OutboxEntry
from webhooks_app.pipeline.sending.manual import MAX_MANUAL_TIMEOUT_SECONDS

pytestmark = pytest.mark.django_db
KEY = {"HTTP_IDEMPOTENCY_KEY": "4f7b-1"}
WEBHOOK = {"url": "https://x.hooks.test/in?token=S3CRET-7", "events": ["order.paid"]}
EVENT = {"type": "order.paid", "data": {"a": 1, "b": [1.5, 12345678901234567890, "é"]}}


def replayed(response: HttpResponse) -> bool:
    return response.headers.get("Idempotency-Replayed") == "true"


def age(seconds: float) -> None:
    """Set the age of the only record."""
    record = IdempotencyRecord.objects.get()
    IdempotencyRecord.objects.update(started_at=record.started_at - timedelta(seconds=seconds))


def leave_in_progress() -> None:
    """Leave the only record in progress, as a crashed process would."""
    IdempotencyRecord.objects.update(state="in_progress", status=None, headers={}, body=None)


def test_a_repeated_request_acts_once(mine: Api) -> None:
    first, second = (mine.post("/events", EVENT, **KEY) for _ in range(2))
    assert (first.status_code, second.status_code) == (202, 202)
    assert first.content == second.content
    assert (replayed(first), replayed(second)) == (False, True)
    assert first["Request-Id"] != second["Request-Id"]
    assert OutboxEntry.objects.count() == 1


def test_without_a_key_every_request_acts(mine: Api) -> None:
    assert mine.post("/events", EVENT).json()["id"] != mine.post("/events", EVENT).json()["id"]
    assert not IdempotencyRecord.objects.exists()


def test_secret_is_not_stored_or_replayed(mine: Api) -> None:
    first, second = (mine.post("/webhooks", WEBHOOK, **KEY) for _ in range(2))
    secret = first.json()["secret"]
    assert second.status_code == 201
    assert second["Location"] == first["Location"] == f"{ROOT}/webhooks/{first.json()['id']}"
    assert {**first.json(), "secret_replayed": False} == {**second.json(), "secret": secret}
    assert secret.removeprefix("whsec_").encode() not in bytes(IdempotencyRecord.objects.get().body)
    assert Endpoint.objects.count() == 1


def test_rotated_secret_is_not_stored_or_replayed(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}/rotate-secret"
    first, second = (mine.post(path, {"overlap_hours": 1}, **KEY) for _ in range(2))
    assert second.json()["secret_replayed"] is False
    assert "secret" not in second.json()
    assert first.json()["secret"].encode() not in bytes(IdempotencyRecord.objects.get().body)
    assert EndpointSecret.objects.count() == 2


@pytest.mark.parametrize("verb", ["pause", "resume"])
def test_custom_actions_are_idempotent(mine: Api, verb: str) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}/{verb}"
    first, second = (mine.post(path, None, **KEY) for _ in range(2))
    assert first.content == second.content
    assert replayed(second)


def test_json_formatting_is_ignored(mine: Api) -> None:
    mine.post("/events", b'{"type": "order.paid", "data": {"a": 1, "b": "\\u00e9"}}', **KEY)
    again = mine.post("/events", '{"data":{"b":"é","a":1},"type":"order.paid"}'.encode(), **KEY)
    assert replayed(again)


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/events", {**EVENT, "data": {"a": 2}}),
        ("/events", {**EVENT, "data": {"a": 1.0, "b": EVENT["data"]["b"]}}),
        ("/events", {**EVENT, "nope": 1}),
        ("/events?x=1", EVENT),
        ("/webhooks", EVENT),
        ("/webhooks", WEBHOOK),
    ],
)
def test_key_reuse_for_different_request_is_rejected(mine: Api, path: str, body: Any) -> None:
    mine.post("/events", EVENT, **KEY)
    before = rows.snapshot()
    response = mine.post(path, body, **KEY)
    # The query string is validated before the key is checked.
    expected = "invalid_request" if "?" in path else "idempotency_conflict"
    assert response.json()["code"] == expected
    assert response.json()["retryable"] is False
    assert rows.snapshot() == before


@pytest.mark.parametrize("key", ["", " ", "é", "a\x7f", "x" * 256, "a\tb", " x", "x "])
def test_invalid_keys(mine: Api, key: str) -> None:
    before = rows.snapshot()
    response = mine.post("/events", EVENT, HTTP_IDEMPOTENCY_KEY=key)
    assert (response.status_code, response.json()["code"]) == (400, "invalid_idempotency_key")
    assert list(errors(response)) == ["Idempotency-Key"]
    assert rows.snapshot() == before


@pytest.mark.parametrize("key", ["x", "x" * 255, '"8e03978e-40d5"', "a b", "~!"])
def test_valid_keys(mine: Api, key: str) -> None:
    first, second = (mine.post("/events", EVENT, HTTP_IDEMPOTENCY_KEY=key) for _ in range(2))
    assert first.status_code == 202
    assert replayed(second)


def test_idempotent_methods_ignore_the_key(mine: Api) -> None:
    endpoint = rows.endpoint()
    path = f"/webhooks/{endpoint.public_id}"
    for _ in range(2):
        assert mine.patch(path, {"description": "x"}, HTTP_IDEMPOTENCY_KEY="\t").status_code == 200
        assert mine.get(path, HTTP_IDEMPOTENCY_KEY="\t").status_code == 200
    assert mine.delete(path, HTTP_IDEMPOTENCY_KEY="\t").status_code == 204
    assert not IdempotencyRecord.objects.exists()


def test_keys_are_scoped_by_caller(api: Callable[..., Api]) -> None:
    callers = [api(), api(), api("partner:p"), api("platform")]
    ids = {each.post("/events", {**EVENT, "tenant_id": "a"}, **KEY).json()["id"] for each in callers}
    assert len(ids) == IdempotencyRecord.objects.count() == 4


def test_replay_requires_current_permission(mine: Api) -> None:
    mine.post("/webhooks", WEBHOOK, **KEY)
    ApiKey.objects.update(permissions=[])
    assert mine.post("/webhooks", WEBHOOK, **KEY).status_code == 403


def test_staff_sessions_support_idempotency() -> None:
    user = get_user_model().objects.create_superuser("root")
    client = Client()
    client.force_login(user)
    staff = Api(client=client)
    first, second = (staff.post("/webhooks", {**WEBHOOK, "tenant_id": "a"}, **KEY) for _ in range(2))
    assert first.status_code == 201
    assert replayed(second)
    assert Endpoint.objects.count() == 1


@pytest.mark.once
@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("/webhooks", {}, 400),
        ("/webhooks", {**WEBHOOK, "tenant_id": "b"}, 404),
        ("/webhooks/whk_x/pause", None, 404),
        ("/webhooks/%00/pause", None, 404),
        (f"/webhooks/{'x' * 600}/pause", None, 404),
        ("/events", {**EVENT, "type": "webhook.x"}, 400),
    ],
)
def test_a_request_that_changed_nothing_may_be_corrected(
    mine: Api, path: str, body: Any, status: int
) -> None:
    assert mine.post(path, body, **KEY).status_code == status
    assert not IdempotencyRecord.objects.exists()
    assert mine.post("/events", EVENT, **KEY).status_code == 202


def test_malformed_json_does_not_claim_key(mine: Api) -> None:
    for body in (b"{", b"[" * 100_000, b'{"a":' * 900 + b"1" + b"}" * 900):
        assert mine.post("/events", body, **KEY).status_code == 400
        assert not IdempotencyRecord.objects.exists()


def test_request_in_progress(mine: Api) -> None:
    mine.post("/events", EVENT, **KEY)
    leave_in_progress()
    age(39)
    response = mine.post("/events", EVENT, **KEY)
    assert (response.status_code, response.json()["code"]) == (409, "request_in_progress")
    assert response.json()["retryable"] is True
    assert response["Retry-After"] == "1"
    assert OutboxEntry.objects.count() == 1


def test_abandoned_claim_is_taken_over(mine: Api) -> None:
    first = mine.post("/events", EVENT, **KEY)
    leave_in_progress()
    age(91)
    assert mine.post("/events", {**EVENT, "subject": "x"}, **KEY).json()["code"] == "idempotency_conflict"
    second, third = (mine.post("/events", EVENT, **KEY) for _ in range(2))
    assert (replayed(second), replayed(third)) == (False, True)
    assert first.json()["id"] != second.json()["id"] == third.json()["id"]


def test_claim_outlasts_the_receiver_timeout(mine: Api) -> None:
    """The wait is limited to a minute under any policy. Another 30 seconds cover the remaining work."""
    mine.post("/events", EVENT, **KEY)
    leave_in_progress()
    age(MAX_MANUAL_TIMEOUT_SECONDS + 15)
    assert mine.post("/events", EVENT, **KEY).json()["code"] == "request_in_progress"
    age(15)
    assert mine.post("/events", EVENT, **KEY).status_code == 202
    assert OutboxEntry.objects.count() == 2


def test_superseded_request_stores_no_response(mine: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    ingest = webhooks.register_endpoint

    def slow(*args: Any, **options: Any) -> Any:
        age(91)
        monkeypatch.setattr(webhooks, "register_endpoint", ingest)
        assert mine.post("/webhooks", WEBHOOK, **KEY).status_code == 201
        return ingest(*args, **options)

    monkeypatch.setattr(webhooks, "register_endpoint", slow)
    first = mine.post("/webhooks", WEBHOOK, **KEY).json()["id"]
    second = mine.post("/webhooks", WEBHOOK, **KEY)
    assert replayed(second)
    assert second.json()["id"] != first


def test_only_one_request_takes_over_abandoned_claim(mine: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    mine.post("/events", EVENT, **KEY)
    leave_in_progress()
    age(91)
    update = QuerySet.update

    def lose_race(rows_: Any, **columns: Any) -> int:
        if rows_.model is IdempotencyRecord and columns.get("state") == "in_progress":
            update(IdempotencyRecord.objects.all(), started_at=columns["started_at"] - timedelta(seconds=1))
        return update(rows_, **columns)

    monkeypatch.setattr(QuerySet, "update", lose_race)
    assert mine.post("/events", EVENT, **KEY).json()["code"] == "request_in_progress"
    assert OutboxEntry.objects.count() == 1


def test_a_key_is_kept_for_30_days(mine: Api) -> None:
    mine.post("/events", EVENT, **KEY)
    record = IdempotencyRecord.objects.get()
    assert record.expires_at - record.started_at == timedelta(days=30)
    IdempotencyRecord.objects.update(expires_at=record.started_at)
    other = mine.post("/events", {**EVENT, "subject": "new"}, **KEY)
    assert other.status_code == 202
    assert not replayed(other)
    assert IdempotencyRecord.objects.get().fingerprint != record.fingerprint


def set_master_keys(settings: Any, *keys: bytes) -> None:
    """Set the master keys."""
    ring = [base64.b64encode(key * 32).decode() for key in keys]
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": ring}


@pytest.mark.parametrize("ring", [(b"b", b"a"), (b"b",), ()], ids=["behind a new one", "gone", "none at all"])
def test_replay_works_after_master_key_rotation(mine: Api, settings: Any, ring: tuple[bytes, ...]) -> None:
    set_master_keys(settings, b"a")
    mine.post("/events", EVENT, **KEY)
    set_master_keys(settings, *ring)
    assert replayed(mine.post("/events", EVENT, **KEY))
    assert OutboxEntry.objects.count() == 1
    assert mine.post("/webhooks", WEBHOOK, **KEY).json()["code"] == "idempotency_conflict"
    # The body can be compared as long as the old master key is configured.
    other = mine.post("/events", {**EVENT, "data": {}}, **KEY)
    assert (other.status_code == 409) == (b"a" in ring)


def test_request_with_cleared_fingerprint_is_matched_by_path(mine: Api) -> None:
    mine.post("/events", EVENT, **KEY)
    IdempotencyRecord.objects.update(fingerprint="")
    assert replayed(mine.post("/events", EVENT, **KEY))
    assert mine.post("/events/batch", {"events": [EVENT]}, **KEY).json()["code"] == "idempotency_conflict"


def test_unique_keys_cannot_fill_the_disk(mine: Api) -> None:
    """A 400-byte request could otherwise store a 63 kB response for 30 days, 600 times a minute."""
    patterns = [f"order.{n:0100}" for n in range(100)]
    response = mine.post(
        "/webhooks", {**WEBHOOK, "events": patterns, "identity_ids": [f"{n:0100}" for n in range(400)]}
    )
    path = f"/webhooks/{response.json()['id']}"
    for n in range(4):
        result = mine.post(f"{path}/{('pause', 'resume')[n % 2]}", None, HTTP_IDEMPOTENCY_KEY=f"k{n}")
        assert len(result.content) > 50_000
    kept = [len(str(row)) for row in IdempotencyRecord.objects.values_list()]
    assert len(kept) == 4
    assert max(kept) < 1_000


def test_webhook_response_is_stored_by_reference(mine: Api) -> None:
    first = mine.post("/webhooks", WEBHOOK, **KEY)
    path = f"/webhooks/{first.json()['id']}"
    assert mine.patch(path, {"description": "changed"}).status_code == 200
    second = mine.post("/webhooks", WEBHOOK, **KEY)
    assert (second.status_code, second["Content-Location"]) == (201, f"{ROOT}{path}")
    assert replayed(second)
    own = {"same_url": [], "warnings": [], "secret_replayed": False}
    assert second.json() == {**mine.get(path).json(), **own}
    mine.delete(path)
    gone = mine.post("/webhooks", WEBHOOK, **KEY)
    assert (gone.status_code, gone.json()["code"]) == (404, "webhook_not_found")
    assert replayed(gone)


def test_fingerprint_depends_on_caller_and_key(mine: Api, api: Callable[..., Api]) -> None:
    """Otherwise, a copy of the table could confirm guesses about another caller's request."""
    body = {"type": "order.paid", "data": {"phone": "555"}}
    for caller, key in ((mine, "one"), (mine, "two"), (api("tenant:b"), "one")):
        assert caller.post("/events", body, HTTP_IDEMPOTENCY_KEY=key).status_code == 202
    assert len(set(IdempotencyRecord.objects.values_list("fingerprint", flat=True))) == 3


@pytest.mark.parametrize("verb", ["", "/pause", "/rotate-secret"])
def test_record_keeps_no_data_of_deleted_webhook(mine: Api, verb: str) -> None:
    """The URL's query or a plain header can contain a password, which must not be kept for 30 days."""
    plain = [{"name": "X-Team", "value": "S3CRET-8"}]
    fields = {**WEBHOOK, "headers": plain, "identity_ids": ["S3CRET-9"], "description": "S3CRET-0"}
    first = mine.post("/webhooks", fields, **({} if verb else KEY))
    path = f"/webhooks/{first.json()['id']}"
    if verb:
        first = mine.post(path + verb, **KEY)
    second = mine.post(path + verb if verb else "/webhooks", None if verb else fields, **KEY)
    assert replayed(second)
    assert "S3CRET-7" in second.json()["url"]
    assert second.json().keys() - {"secret_replayed"} == first.json().keys() - {"secret"}
    assert second.headers.get("ETag") == first.headers.get("ETag")
    mine.delete(path)
    [record] = IdempotencyRecord.objects.values()
    assert "S3CRET" not in f"{bytes(record['body'] or b'')} {record}"
    assert "ETag" not in record["headers"], "a digest of it all, by which one could guess"


def test_response_without_resource_id_is_stored_in_full(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}/replay"
    first, second = (mine.post(path, {"event_ids": ["evt_1"]}, **KEY) for _ in range(2))
    assert first.content == second.content
    assert replayed(second)


@committed
def test_failure_after_commit_is_replayed(api: Callable[..., Api], monkeypatch: Any) -> None:
    mine = api()

    def fail(*_: object, **__: object) -> None:
        raise OperationalError("connection refused")

    monkeypatch.setattr(webhooks, "reverse_url", fail)
    first = mine.post("/webhooks", WEBHOOK, **KEY)
    assert (first.status_code, first.json()["retryable"]) == (503, True)
    assert Endpoint.objects.count() == 1
    monkeypatch.undo()
    second = mine.post("/webhooks", WEBHOOK, **KEY)
    check_problem(second)
    assert (second.status_code, second.json()["retryable"]) == (503, False)
    assert replayed(second)
    assert Endpoint.objects.count() == 1


@committed
def test_failure_before_commit_can_be_retried(api: Callable[..., Api], monkeypatch: Any) -> None:
    mine = api()

    def fail(*_: object, **__: object) -> None:
        raise RuntimeError("S3CRET")

    # The endpoint and its state are written by then, and rolled back.
    monkeypatch.setattr("webhooks_app.actions.access.audit.record", fail)
    assert mine.post("/webhooks", WEBHOOK, **KEY).status_code == 500
    monkeypatch.undo()
    assert not IdempotencyRecord.objects.exists()
    second = mine.post("/webhooks", WEBHOOK, **KEY)
    assert (second.status_code, replayed(second)) == (201, False)


def test_response_is_returned_when_storing_fails(
    mine: Api, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise DatabaseError("gone")

    monkeypatch.setattr(idempotency, "serialize_response", fail)
    assert mine.post("/events", EVENT, **KEY).status_code == 202
    assert "Could not store the response" in caplog.text
    assert IdempotencyRecord.objects.get().state == "in_progress"


@committed
@pytest.mark.pg
def test_lost_connection_releases_key(api: Callable[..., Api], monkeypatch: Any) -> None:
    mine = api()

    def lose(*_: object, **__: object) -> None:
        connections["default"].connection.close()
        connections["default"].ensure_connection()
        with connections["default"].cursor() as cursor:
            cursor.execute("SELECT 1")

    monkeypatch.setattr(webhooks, "register_endpoint", lose)
    first = mine.post("/webhooks", WEBHOOK, **KEY)
    assert (first.status_code, first.json()["code"]) == (503, "unavailable")
    assert not IdempotencyRecord.objects.exists()
    monkeypatch.undo()
    assert mine.post("/webhooks", WEBHOOK, **KEY).status_code == 201


@committed
@pytest.mark.pg
def test_only_one_of_ten_concurrent_requests_runs(api: Callable[..., Api]) -> None:
    """Concurrent requests with the same key run the action exactly once."""
    callers, start = [api()], threading.Barrier(10)

    def call(_: int) -> HttpResponse:
        caller = Api(client=Client(raise_request_exception=False))
        caller.headers = callers[0].headers
        start.wait(TIMEOUT_SECONDS)
        try:
            return caller.post("/webhooks", WEBHOOK, **KEY)
        finally:
            connections.close_all()

    with ThreadPoolExecutor(10) as pool:
        responses = list(pool.map(call, range(10)))
    acted = [each for each in responses if each.status_code == 201 and not replayed(each)]
    others = [each for each in responses if each not in acted]
    assert len(acted) == Endpoint.objects.count() == 1
    for each in others:
        assert replayed(each) or each.json()["code"] == "request_in_progress"
    assert replayed(callers[0].post("/webhooks", WEBHOOK, **KEY))


def test_every_post_documents_idempotency_key() -> None:
    for methods in authenticated_paths().values():
        for method, operation in methods.items():
            names = {each["name"] for each in operation.get("parameters", []) if each["in"] == "header"}
            assert ("Idempotency-Key" in names) == (method == "post")


@committed
@pytest.mark.pg
def test_connection_lost_during_commit_keeps_key_in_progress(
    api: Callable[..., Api], monkeypatch: Any
) -> None:
    """The endpoint was created despite the 503, so a retry must not create another."""
    mine = api()
    real, commits = BaseDatabaseWrapper._commit, []

    def commit_and_lose(self: Any) -> None:
        real(self)
        commits.append(1)
        # The first commit claims the key, and the second reserves time for the DNS lookup.
        if len(commits) == 3:
            raise OperationalError("the answer to the COMMIT never came")

    monkeypatch.setattr(BaseDatabaseWrapper, "_commit", commit_and_lose)
    first = mine.post("/webhooks", WEBHOOK, **KEY)
    monkeypatch.undo()
    assert (first.status_code, Endpoint.objects.count()) == (503, 1)
    assert mine.post("/webhooks", WEBHOOK, **KEY).json()["code"] == "request_in_progress"
    assert Endpoint.objects.count() == 1
