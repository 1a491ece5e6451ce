"""Endpoints that a partner configured stop receiving events when the tenant leaves that partner."""

from collections.abc import Callable
from typing import Any

import pytest
from django.db import transaction

from tests.support.actions.builders import OPERATOR, make_delivery, make_event, partner, tenant
from tests.support.actions.jobs import finished
from tests.support.net.receiver import Receiver
from webhooks_app import emit
from webhooks_app.actions.access.actor import Actor
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.eligible import match_event
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable, disable_former_partner_endpoints, enable
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.core.matching.subscriptions import EventAttributes
from webhooks_app.exceptions import Conflict, PermissionDenied
from webhooks_app.models import AuditEntry, Delivery, Endpoint, EndpointState, Job, Partner, Tenant
from webhooks_app.signals import endpoint_disabled
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

OLD, NEW = partner("old"), partner("new")


class Host:
    """A TENANCY class whose partners change without notifying the app."""

    partner = "old"

    def partner_of(self, tenant_id: str) -> str | None:
        return self.partner

    def is_suspended(self, tenant_id: str | None, partner_id: str | None) -> bool:
        return False

    def retention_days(self, tenant_id: str) -> int | None:
        return None


@pytest.fixture(params=["tables", "host"])
def move(
    request: pytest.FixtureRequest, network: Any, monkeypatch: pytest.MonkeyPatch
) -> Callable[..., None]:
    """Move the tenant `acme` to another partner without notifying the app."""
    for name in ("old", "new"):
        Partner.objects.create(id=name)
    if request.param == "host":
        network(TENANCY="tests.actions.test_former_partner.Host")
        return lambda to: monkeypatch.setattr(Host, "partner", to)
    Tenant.objects.create(id="acme", partner_id="old")
    return lambda to: Tenant.objects.update(partner_id=to)


@pytest.fixture
def url(receiver: Receiver, network: Any) -> str:
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
    return f"http://hooks.customer.com:{receiver.port}/in"


@pytest.fixture
def partner_endpoint(move: Any, url: str) -> Endpoint:
    """A webhook of the tenant that the old partner registered."""
    return register_endpoint(OLD, {"tenant_id": "acme", "url": url, "events": ["*"]}).endpoint


def emit_and_deliver() -> None:
    """Emit an event for the tenant and run the delivery pipeline."""
    with transaction.atomic():
        emit("order.paid", {"n": 1}, tenant="acme")
    inline.run()


def state() -> tuple[bool, str | None]:
    return EndpointState.objects.values_list("enabled", "disabled_reason").get()


def test_former_partners_endpoint_is_disabled(
    partner_endpoint: Endpoint, move: Any, receiver: Receiver
) -> None:
    received: list[str] = []

    def on_signal(reason: str, **_: Any) -> None:
        received.append(reason)

    endpoint_disabled.connect(on_signal)
    emit_and_deliver()
    assert len(receiver.requests) == 1
    move("new")
    emit_and_deliver()
    assert len(receiver.requests) == 1
    assert state() == (False, "partner_changed")
    assert received == ["partner_changed"]
    entry = AuditEntry.objects.latest("id")
    assert (entry.action, entry.target_id, entry.details) == (
        "webhook.disabled",
        partner_endpoint.public_id,
        {"reason": "partner_changed"},
    )


def test_queued_deliveries_are_not_sent(partner_endpoint: Endpoint, move: Any, receiver: Receiver) -> None:
    with transaction.atomic():
        emit("order.paid", {"n": 1}, tenant="acme")
    inline.fan_out()
    move(None)
    inline.deliver([partner_endpoint.pk])
    assert receiver.requests == []
    assert state() == (False, "partner_changed")
    delivery = Delivery.objects.get()
    assert (delivery.state, delivery.last_error) == ("dead_lettered", "endpoint_disabled")


def test_manual_sends_are_blocked(partner_endpoint: Endpoint, move: Any, receiver: Receiver) -> None:
    emit_and_deliver()
    move("new")
    assert resend(OPERATOR, Delivery.objects.get()).error == "endpoint_disabled"
    replay(OPERATOR, partner_endpoint, event_ids=[Delivery.objects.get().event.public_id])
    inline.deliver([partner_endpoint.pk])
    assert len(receiver.requests) == 1


@pytest.mark.once
@pytest.mark.parametrize(("actor", "results"), [(tenant(), None), (OPERATOR, None), (NEW, "new")])
def test_enabling_takes_over_the_endpoint(
    partner_endpoint: Endpoint, move: Any, receiver: Receiver, actor: Actor, results: str | None
) -> None:
    move("new")
    emit_and_deliver()
    enable(actor, partner_endpoint)
    assert Endpoint.objects.get().chosen_by_partner == results
    emit_and_deliver()
    assert (len(receiver.requests), state()) == (1, (True, None))


def test_takeover_applies_for_any_disabled_reason(partner_endpoint: Endpoint, move: Any) -> None:
    disable(tenant(), partner_endpoint, reason="failing")
    enable(tenant(), partner_endpoint)
    assert Endpoint.objects.get().chosen_by_partner == "old"
    disable(tenant(), partner_endpoint, reason="failing")
    move("new")
    enable(tenant(), partner_endpoint)
    assert Endpoint.objects.get().chosen_by_partner is None


def test_takeover_requires_read_permission(partner_endpoint: Endpoint, move: Any) -> None:
    disable(tenant(), partner_endpoint)
    clerk = Actor("staff", "7", "platform", permissions={"webhooks:manage"})
    enable(clerk, partner_endpoint)
    disable(tenant(), partner_endpoint)
    move("new")
    with pytest.raises(PermissionDenied, match=r"webhooks_app\.view_event"):
        enable(clerk, partner_endpoint)
    assert state() == (False, "manual")


@pytest.mark.parametrize(
    ("actor", "change", "results"),
    [
        (OLD, {"url": "https://a.customer.com/"}, "old"),
        (OLD, {"headers": [{"name": "X-Account", "value": "of the partner"}]}, "old"),
        (OLD, {"description": "x", "method": "PUT", "events": ["a"]}, None),
        (tenant(), {"url": "https://a.customer.com/"}, None),
    ],
)
def test_partner_that_changes_the_destination_becomes_responsible(
    move: Any, url: str, actor: Actor, change: dict[str, Any], results: str | None
) -> None:
    own = register_endpoint(tenant(), {"url": url, "events": ["*"]}).endpoint
    assert own.chosen_by_partner is None
    assert update_endpoint(actor, own, change).endpoint.chosen_by_partner == results


def test_partner_that_rotates_the_secret_becomes_responsible(move: Any, url: str) -> None:
    register_endpoint(tenant(), {"url": url, "events": ["*"]})
    rotate_secret(OLD, Endpoint.objects.get())
    emit_and_deliver()
    assert state() == (True, None)
    move("new")
    emit_and_deliver()
    assert state() == (False, "partner_changed")


def test_tenant_update_keeps_the_responsible_partner(partner_endpoint: Endpoint) -> None:
    """The partner may still know the secret or control an account named in a header."""
    assert update_endpoint(tenant(), partner_endpoint, {"headers": []}).endpoint.chosen_by_partner == "old"
    assert (
        update_endpoint(
            tenant(), partner_endpoint, {"url": "https://a.customer.com/"}
        ).endpoint.chosen_by_partner
        == "old"
    )


@pytest.mark.parametrize(("before", "after"), [("manual", "partner_changed"), ("url_changed", "url_changed")])
def test_already_disabled_endpoint_gets_the_partner_changed_reason(
    partner_endpoint: Endpoint, move: Any, before: str, after: str
) -> None:
    """The exception is an unverified URL, which still needs a successful test."""
    disable(tenant(), partner_endpoint, reason=before)
    move("new")
    assert disable_former_partner_endpoints(OPERATOR, ["acme"]) == 1
    assert state() == (False, after)


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        lambda own: update_endpoint(NEW, own, {"url": f"{own.url}/moved", "retarget_pending": True}),
        lambda own: update_endpoint(NEW, own, {"headers": [{"name": "X-Account", "value": "new"}]}),
        lambda own: rotate_secret(NEW, own),
    ],
    ids=["url", "headers", "secret"],
)
@pytest.mark.parametrize("before", ["old", None])
def test_new_partner_cannot_block_pending_deliveries_by_updating(
    move: Any, url: str, receiver: Receiver, change: Callable[[Endpoint], Any], before: str | None
) -> None:
    own = register_endpoint(tenant(), {"url": url, "events": ["*"]}).endpoint
    move("new")
    make_delivery(own, make_event(partner_id="new"))
    make_delivery(own, make_event(partner_id=before))
    update_endpoint(NEW, own, {"url": url, "headers": [], "description": "what is there already"})
    with pytest.raises(Conflict, match="before you became the tenant's partner") as caught:
        change(own)
    assert caught.value.code == "deliveries_pending"
    inline.deliver([own.pk])
    assert len(receiver.requests) == 2
    make_delivery(own, make_event(partner_id="new"))
    change(own)
    inline.deliver([own.pk])
    assert len(receiver.requests) == 3


def test_new_partner_cannot_block_pending_deliveries_by_enabling(
    partner_endpoint: Endpoint, move: Any, receiver: Receiver
) -> None:
    make_delivery(partner_endpoint, make_event(partner_id="old"))
    disable(tenant(), partner_endpoint)
    move("new")
    with pytest.raises(Conflict, match="before you became the tenant's partner"):
        enable(NEW, partner_endpoint)
    assert state() == (False, "manual")
    enable(tenant(), partner_endpoint)
    inline.deliver([partner_endpoint.pk])
    assert len(receiver.requests) == 1


@pytest.fixture
def lost(move: Any, url: str, receiver: Receiver) -> Delivery:
    """A delivery from before the new partner took over, created while it was updating the endpoint."""
    own = register_endpoint(tenant(), {"url": url, "events": ["*"]}).endpoint
    move("new")
    update_endpoint(NEW, own, {"url": f"{url}/of-the-partner"})
    delivery = make_delivery(own, make_event(partner_id="old"))
    inline.deliver([own.pk])
    delivery.refresh_from_db()
    assert (delivery.state, delivery.last_error) == ("dead_lettered", "event_unavailable")
    assert receiver.requests == []
    return delivery


def test_new_partner_receives_no_earlier_events(lost: Delivery, receiver: Receiver) -> None:
    moved, before = lost.endpoint, lost.event
    assert list_missed_events(NEW, moved).rows == []
    assert finished(recover(NEW, moved, since=before.occurred_at)).total == 0
    assert replay(NEW, moved, event_ids=[before.public_id]).queued == 0
    with pytest.raises(Conflict):
        resend(NEW, lost)
    register_endpoint(
        NEW, {"tenant_id": "acme", "url": "https://a.customer.com/", "events": ["*"], "earliest": True}
    )
    assert Job.objects.latest("id").total == 0
    emit_and_deliver()
    assert len(receiver.requests) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "again",
    [
        lambda lost: resend(tenant(), lost),
        lambda lost: replay(tenant(), lost.endpoint, event_ids=[lost.event.public_id]),
        lambda lost: finished(recover(tenant(), lost.endpoint, since=lost.occurred_at)),
    ],
    ids=["resend", "replay", "recover"],
)
def test_tenant_receives_earlier_events_after_taking_over(
    lost: Delivery, move: Any, receiver: Receiver, again: Callable[[Delivery], Any]
) -> None:
    move(None)
    disable_former_partner_endpoints(OPERATOR, ["acme"])
    enable(tenant(), lost.endpoint)
    assert [row.delivery for row in list_missed_events(tenant(), lost.endpoint).rows] == [lost]
    again(lost)
    inline.deliver([lost.endpoint_id])
    assert len(receiver.requests) == 1


@pytest.mark.once
def test_tenant_can_receive_earlier_events_at_another_endpoint(
    lost: Delivery, url: str, receiver: Receiver
) -> None:
    other = register_endpoint(tenant(), {"url": url, "events": ["*"]}).endpoint
    assert [row.event for row in list_missed_events(tenant(), other).rows] == [lost.event]
    assert replay(tenant(), lost.endpoint, since=lost.occurred_at, status="dead", to=other).queued == 1
    inline.deliver([other.pk])
    assert [post.path for post in receiver.posts] == ["/in"]


def test_dry_run_reports_the_mismatch(partner_endpoint: Endpoint) -> None:
    reasons = {}
    for partner_id in ("old", "new"):
        [match] = match_event(OPERATOR, EventAttributes("order.paid", "acme", partner_id, None, "live"))
        reasons[partner_id] = match.reason
    assert reasons == {"old": None, "new": "scope"}
