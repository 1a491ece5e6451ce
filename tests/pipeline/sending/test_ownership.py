"""An endpoint receives the events of its own tenant or partner only, whatever its deliveries refer to."""

import json
from contextlib import suppress
from html import unescape

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, partner
from tests.support.pipeline.factories import PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.receiver import reply
from webhooks_app import broadcast, endpoints
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.core.formats.mcp import CURSOR_PREFIX
from webhooks_app.exceptions import Conflict
from webhooks_app.models import Delivery, Event, Tenant
from webhooks_app.pages.sent_requests import RequestDisplay
from webhooks_app.pipeline.fan_out import batch, match
from webhooks_app.pipeline.sending.manual import send_now
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

OWNERS = {
    "tenant": {"tenant": "acme"},
    "tenant, by partner": {"tenant": "acme", "actor": partner("north")},
    "partner": {"partner": "north"},
    "platform": {"platform": True},
}
PARTNERS = {"acme": "north", "sibling": "north", "globex": "south", "solo": None}
TENANTS = [*PARTNERS, None]
QUEUED_WAYS = ["send", "batch", "pull"]
OWN_TENANTS = {
    "tenant": ["acme"],
    "tenant, by partner": ["acme"],
    "partner": ["acme", "sibling"],
    "platform": TENANTS,
}


@pytest.fixture(autouse=True)
def _customers(configure, receiver, wait):
    network = {"STATIC_HOSTS": {"hooks.example.com": ["127.0.0.1"]}, "ALLOW_NETWORKS": ["127.0.0.0/8"]}
    configure(**network, UNPROVEN_RATE_LIMIT=None, PULL_ENDPOINTS=True)
    for name in ("north", "south"):
        PartnerFactory(id=name)
    for tenant, partner_id in PARTNERS.items():
        TenantFactory(id=tenant, partner_id=partner_id)


def add_endpoint(owner, name="main", events=("order.*",), **options):
    url = f"https://hooks.example.com/{name}"
    return endpoints.create(url, list(events), **OWNERS[owner], **options).endpoint


def read_types(receiver, endpoint):
    return [json.loads(request.body)["type"] for request in receiver.to(endpoint)]


def reveal(delivery, way):
    """Send a delivery immediately, or return the body that its page shows."""
    if way == "page":
        preview = RequestDisplay(delivery.endpoint, delivery).preview(OPERATOR, [], may_sign=False)
        return unescape(preview.body) if preview else ""
    if way == "resend":
        with suppress(Conflict):
            resend(OPERATOR, delivery)
    else:
        send_now(delivery.pk)
    return ""


@pytest.mark.slow
@pytest.mark.parametrize("way", [*QUEUED_WAYS, "resend", "manual attempt", "page"])
@pytest.mark.parametrize("owner", OWNERS)
def test_reused_key_reveals_only_own_events(receiver, wait, owner, way):
    if way == "pull":
        endpoint = endpoints.create_pull(["order.*"], **OWNERS[owner]).endpoint
    else:
        endpoint = add_endpoint(owner, **({"batch": {"max_events": 10}} if way == "batch" else {}))
    endpoints.pause(endpoint)
    emit_for("acme", len(TENANTS))
    for tenant in TENANTS:
        emit_for(tenant, type="other.paid", data={"of": f"<{tenant}>"})
    wait(seconds=0)
    others = Event.objects.filter(type="other.paid")
    for delivery, event in zip(Delivery.objects.all(), others, strict=True):
        Delivery.objects.filter(pk=delivery.pk).update(event=event)
    others.update(type="order.paid")

    revealed = []
    if way in QUEUED_WAYS:
        endpoints.resume(endpoint)
        wait(minutes=1)
    else:
        revealed = [reveal(delivery, way) for delivery in Delivery.objects.filter(endpoint=endpoint)]
    if way == "pull":
        revealed = [message.body.decode() for message in endpoints.pull(endpoint)]

    text = "".join([*revealed, *(request.body.decode() for request in receiver.requests)])
    assert [tenant for tenant in TENANTS if f"<{tenant}>" in text] == OWN_TENANTS[owner]
    if way in QUEUED_WAYS:
        failed = Delivery.objects.filter(last_error="event_unavailable").exclude(state="pending")
        assert failed.count() == len(TENANTS) - len(OWN_TENANTS[owner])


def test_operational_event_about_another_tenant_is_stopped_and_logged(receiver, wait, caplog):
    failing = endpoints.create("https://hooks.example.com/globex", ["*"], tenant="globex").endpoint
    endpoints.update(failing, policy_overrides={"notify_tenant": False})
    receiver.always(failing, reply(500, webhook_delivery="abort-message"))
    endpoint = add_endpoint("tenant")
    endpoints.pause(endpoint)
    for tenant in ("acme", "globex"):
        emit_for(tenant)
    wait(seconds=0)
    notice = Event.objects.get(type="webhook.attempt_exhausted", tenant_id=None)
    Delivery.objects.filter(endpoint=endpoint).update(event=notice)
    endpoints.resume(endpoint)
    wait(seconds=1)
    assert receiver.to(endpoint) == []
    assert f"Event {notice.public_id} was not sent to endpoint {endpoint.public_id}" in caplog.text


@pytest.mark.parametrize("owner", OWNERS)
def test_broadcasts_and_replays_arrive(receiver, wait, owner):
    endpoint = add_endpoint(owner)
    add_endpoint("tenant", "subscriber")
    with transaction.atomic():
        broadcast("order.announced", {})
    inline.run_jobs()
    wait(seconds=0)
    event_ids = receiver.ids(endpoint)
    target = add_endpoint(owner, "target")
    for mode in ("same", "new"):
        for to in (None, target):
            assert endpoints.replay(endpoint, event_ids, webhook_id=mode, to=to).queued == 1
            wait(seconds=1)
    assert read_types(receiver, endpoint) == ["order.announced"] * 3
    assert read_types(receiver, target) == ["order.announced"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("notify_tenant", [False, True])
@pytest.mark.parametrize("owner", OWNERS)
def test_dead_letters_gap_notices_and_operational_events_arrive(receiver, wait, owner, notify_tenant):
    target = add_endpoint(owner, "dead", events=[])
    watcher = add_endpoint(owner, "watcher", events=["webhook.attempt_exhausted"])
    failing = [add_endpoint(owner, name, dead_letter_to=target.public_id) for name in ("plain", "mcp")]
    for endpoint in failing:
        endpoints.update(endpoint, policy_overrides={"notify_tenant": notify_tenant, "waits": [1]})
        receiver.script(endpoint, reply(500), reply(500))
    endpoints.update(failing[1], format="mcp", source=f"{CURSOR_PREFIX}1")
    emit_for("acme")
    for _ in range(3):
        wait(seconds=5)
    assert read_types(receiver, target) == ["order.paid"] * 2
    assert json.loads(receiver.to(failing[1])[-1].body)["type"] == "gap"
    is_notified = notify_tenant or not owner.startswith("tenant")
    assert read_types(receiver, watcher) == ["webhook.attempt_exhausted"] * 2 * is_notified


@pytest.mark.parametrize("owner", OWNERS)
def test_pulled_test_event_arrives(owner):
    endpoint = endpoints.create_pull(["order.*"], **OWNERS[owner]).endpoint
    endpoints.test(endpoint)
    assert [json.loads(message.body)["type"] for message in endpoints.pull(endpoint)] == ["webhook.test"]


@pytest.mark.parametrize("new_partner", ["south", None])
def test_pending_events_arrive_after_the_tenant_changes_partners(receiver, wait, new_partner, caplog):
    start = timezone.now()
    hooks = [add_endpoint(owner, owner) for owner in ("tenant", "platform", "partner")]
    hooks.append(endpoints.create("https://hooks.example.com/south", ["*"], partner="south").endpoint)
    for hook in hooks:
        endpoints.pause(hook)
    [before] = emit_for("acme")
    wait(seconds=0)
    Tenant.objects.filter(id="acme").update(partner_id=new_partner)
    [after] = emit_for("acme")
    wait(seconds=0)
    for hook in hooks:
        endpoints.resume(hook)
    wait(seconds=1)
    for hook in hooks:
        endpoints.replay(hook, since=start, webhook_id="same")
    wait(seconds=1)
    both = [before.id, after.id]
    expected = [both, both, [before.id], [after.id] if new_partner else []]
    assert [sorted(receiver.ids(hook)) for hook in hooks] == [sorted(ids * 2) for ids in expected]
    assert "another tenant" not in caplog.text


@pytest.mark.parametrize("new_partner", ["south", None])
def test_event_keeps_its_partner_between_the_batches_of_its_fan_out(receiver, wait, monkeypatch, new_partner):
    hooks = [add_endpoint(owner, owner) for owner in ("tenant", "platform", "partner")]
    south = endpoints.create("https://hooks.example.com/south", ["*"], partner="south").endpoint
    monkeypatch.setattr(batch, "plan_batch", lambda items, found: match.plan_batch(items, found, 1))
    [event] = emit_for("acme")
    assert batch.fan_out_batch("default", "default").has_more
    Tenant.objects.filter(id="acme").update(partner_id=new_partner)
    wait(seconds=1)
    assert [receiver.ids(hook) for hook in hooks] == [[event.id]] * 3
    assert not Delivery.objects.filter(endpoint=south).exists()
