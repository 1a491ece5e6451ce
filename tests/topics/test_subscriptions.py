"""Permissions, validation and loop prevention for topic subscriptions."""

import base64
from typing import Any

import pytest
from django.db import DataError, transaction

from tests.support.actions.builders import tenant
from webhooks_app import emit
from webhooks_app.actions.access.actor import Actor, operator
from webhooks_app.actions.access.loops import is_same_topic
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.secrets import reencrypt_secrets
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.db.transactions import db_now
from webhooks_app.destinations.config import Login
from webhooks_app.events import EventRef, record_drafts
from webhooks_app.exceptions import InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import AuditEntry, OutboxEntry, RefusedRecord, TopicSubscription
from webhooks_app.topics.base import Record
from webhooks_app.topics.claims import ClaimLostError, claim_subscription, extend_claim, release_claim
from webhooks_app.topics.kinds import build_place, get_source
from webhooks_app.topics.store import store_records
from webhooks_app.topics.subscriptions import (
    create_subscription,
    delete_subscription,
    get_subscription,
    pause,
    resume,
    update_subscription,
    visible_subscriptions,
)
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
OPERATOR = operator("command", "tests")
URL = "redis://localhost/orders"
LOGIN = {"login": {"username": "shop", "password": "hunter2"}}


@pytest.fixture(autouse=True)
def _settings(settings: Any) -> None:
    chosen = {
        "DEV_RECEIVERS": True,
        "TOPIC_SOURCES": ["nowhere.Fax", "redis", "rabbitmq"],
        "DESTINATIONS": ["redis"],
    }
    settings.WEBHOOKS = {**settings.WEBHOOKS, **chosen}


def subscribe(**values: Any) -> TopicSubscription:
    return create_subscription(OPERATOR, **{"url": URL, **values})


def claimed(**values: Any) -> TopicSubscription:
    subscribe(**values)
    found = claim_subscription("default")
    assert found is not None
    return found


def plain(number: int, body: bytes = b'{"n": 1}', **values: Any) -> Record:
    return Record(str(number), body, offset=str(number), **values)


def test_changes_are_audited_and_secrets_are_encrypted() -> None:
    created = subscribe(authentication=LOGIN)
    update_subscription(
        OPERATOR, created, {"tenant_id": "acme", "authentication": {"login": {"username": "x"}}}
    )
    pause(OPERATOR, created)
    assert claim_subscription("default") is None
    resume(OPERATOR, created)
    assert claim_subscription("default") == created
    row = get_subscription(OPERATOR, created.public_id)
    assert "hunter2" not in repr(row.__dict__)
    delete_subscription(OPERATOR, created)
    actions = AuditEntry.objects.order_by("pk").values_list("action", "target_id")
    verbs = ["created", "updated", "updated", "updated", "deleted"]
    assert list(actions) == [(f"subscription.{verb}", created.public_id) for verb in verbs]
    assert "hunter2" not in str(AuditEntry.objects.values_list("details", flat=True))


def test_subscriptions_require_the_platform_scope() -> None:
    created = subscribe()
    with pytest.raises(PermissionDenied, match="only the platform"):
        create_subscription(tenant(), url=URL)
    with pytest.raises(NotFound):
        get_subscription(tenant(), created.public_id)
    testing = Actor("key", "k", "platform", environment="test", permissions=frozenset({"webhooks:manage"}))
    assert not visible_subscriptions(testing).exists()
    with pytest.raises(NotFound):
        update_subscription(testing, created, {"enabled": False})


@pytest.mark.parametrize(
    ("values", "path"),
    [
        ({"url": "kafka://localhost/orders"}, "url"),
        ({"url": "redis://localhost/"}, "url"),
        ({"url": "redis://localhost/orders.$type"}, "url"),
        ({"url": "redis://10.0.0.1/orders"}, "url"),
        ({"url": "redis://shop:secret@localhost/orders"}, "url"),
        ({"url": "amqp://localhost/?exchange=events", "start": "earliest"}, "url"),
        ({"start": "middle"}, "from"),
        ({"event_type": "no type"}, "event_type"),
        ({"event_type": "webhook.test"}, "event_type"),
        ({"tenant_id": "a", "tenant_attribute": "tenantid"}, "tenant_attribute"),
        ({"tenant_attribute": "tenant id"}, "tenant_attribute"),
        ({"environment": "staging"}, "environment"),
        ({"authentication": {"oauth": None, "wat": 1}}, "authentication"),
    ],
)
def test_each_invalid_field_is_reported(values: dict[str, Any], path: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        subscribe(**values)
    assert [each for each, _ in caught.value.errors] == [path]
    assert not TopicSubscription.objects.exists()


def test_a_topic_is_not_both_read_and_written() -> None:
    subscribe()
    with pytest.raises(InvalidRequest, match="would create a loop"):
        register_endpoint(tenant(), {"url": URL, "events": ["*"]})
    endpoint = register_endpoint(tenant(), {"url": "redis://localhost/others", "events": ["*"]}).endpoint
    with pytest.raises(InvalidRequest, match="would create a loop"):
        update_endpoint(tenant(), endpoint, {"url": URL})
    with pytest.raises(InvalidRequest, match="would create a loop"):
        subscribe(url="redis://localhost/others")


@pytest.mark.parametrize(
    ("webhook", "topic", "is_same"),
    [
        ("redis://a.example/orders", "redis://a.example:6379/orders?db=0", True),
        ("redis://a.example/orders", "rediss://A.example/orders", True),
        ("redis://a.example/orders.$type", "redis://a.example/orders.paid", True),
        ("redis://a.example/$key$key$key$key$key$key$key$keyx", f"redis://a.example/{'a' * 200}", False),
        ("redis://a.example/orders", "redis://a.example/orders?db=1", False),
        ("redis://a.example/orders", "redis://a.example:6380/orders", False),
        ("redis://a.example/orders", "redis://b.example/orders", False),
        ("https://a.example/orders", "redis://a.example/orders", False),
    ],
)
def test_which_urls_are_the_same_topic(webhook: str, topic: str, is_same: bool) -> None:
    assert is_same_topic(webhook, topic) is is_same


def test_own_event_is_not_emitted_again() -> None:
    """An exchange can create a loop that is not visible in the URLs."""
    subscription = claimed(event_type="order.paid")
    with transaction.atomic():
        ours = emit("order.paid", {}).id
    inline.run()
    store_records(subscription, [plain(1, sent_as=ours), plain(2, sent_as="evt_of_somebody")])
    subscription.refresh_from_db()
    assert (subscription.events, subscription.repeats, OutboxEntry.objects.count()) == (1, 1, 2)


def test_only_the_holder_of_the_claim_writes() -> None:
    frozen = claimed(event_type="order.paid")
    assert claim_subscription("default") is None
    TopicSubscription.objects.update(next_at=db_now("default"))
    successor = claim_subscription("default")
    assert successor is not None
    for write in (
        lambda: store_records(frozen, [plain(1)]),
        lambda: extend_claim(frozen, lag=7),
    ):
        with pytest.raises(ClaimLostError):
            write()
    release_claim(frozen)
    assert not OutboxEntry.objects.exists()
    store_records(successor, [plain(1)])
    successor.refresh_from_db()
    assert (successor.events, successor.lag, successor.positions) == (1, None, {"": "1"})


def test_tenant_can_come_from_an_event_attribute() -> None:
    subscription = claimed(tenant_attribute="tenantid")
    attributes = {"specversion": "1.0", "id": "1", "source": "/shop", "type": "order.paid"}
    others = {"ownerkind": "order", "ownerid": "7", "subject": "s", "time": db_now("default").isoformat()}
    records = [
        plain(1, attributes={**attributes, **others, "tenantid": "acme"}),
        plain(2, attributes={**attributes, "id": "2"}),
        plain(3),
    ]
    store_records(subscription, records)
    entry = OutboxEntry.objects.get()
    assert (entry.tenant_id, entry.owner_kind, entry.owner_id, entry.subject) == ("acme", "order", "7", "s")
    reasons = RefusedRecord.objects.order_by("pk").values_list("reason", flat=True)
    assert [each.split(":")[0] for each in reasons] == ["tenantid", "type"]


def test_record_rejected_by_the_database_is_isolated_by_bisection(monkeypatch: pytest.MonkeyPatch) -> None:
    """The broker is waiting for the whole batch to be acknowledged."""
    tried, subscription = [], claimed(event_type="order.paid")

    def emit_unless_bad(events: list[Any], using: str) -> list[EventRef]:
        tried.append(len(events))
        if {"n": 333} in [each.data for each in events]:
            raise DataError
        return record_drafts(events, using=using)

    monkeypatch.setattr("webhooks_app.topics.store.record_drafts", emit_unless_bad)
    store_records(subscription, [plain(n, b'{"n": %d}' % n) for n in range(500)])
    assert OutboxEntry.objects.count() == 499
    assert RefusedRecord.objects.get().record_id == "333"
    assert len(tried) < 20


def test_login_is_reencrypted_with_a_new_master_key(settings: Any) -> None:
    created, (old, *_) = subscribe(authentication=LOGIN), settings.WEBHOOKS["MASTER_KEYS"]
    new = base64.b64encode(bytes(range(32))).decode()
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [new, old]}
    assert reencrypt_secrets().done == 1
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [new]}
    created.refresh_from_db()
    assert build_place(created, get_source(URL)).login == Login("shop", "hunter2")
