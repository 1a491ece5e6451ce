"""What each kind of actor can see. Objects outside its scope appear not to exist."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import (
    OPERATOR,
    URL,
    make_attempt,
    make_delivery,
    make_endpoint,
    make_event,
    partner,
    tenant,
)
from webhooks_app.actions.access import audit, visible
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.core.ids import delivery_id
from webhooks_app.destinations.config import load_configs
from webhooks_app.exceptions import NotFound
from webhooks_app.models import ApiKey, Job, Partner, Tenant
from webhooks_app.runtime.ids import new_id

pytestmark = pytest.mark.django_db


@pytest.fixture
def owners():
    """The partner `umbrella` owns the tenant `ours`. The tenant `acme` has no partner."""
    Tenant.objects.create(id="ours", partner=Partner.objects.create(id="umbrella"))
    Tenant.objects.create(id="acme")
    return {
        "acme": make_endpoint(),
        "acme test": make_endpoint(environment="test"),
        "ours": make_endpoint(tenant_id="ours"),
        "umbrella": make_endpoint(partner_id="umbrella"),
        "platform": make_endpoint(tenant_id=None),
    }


SEEN = [
    (tenant(), {"acme", "acme test"}),
    (tenant(environment="live"), {"acme"}),
    (tenant(environment="test"), {"acme test"}),
    (tenant("ours"), {"ours"}),
    (tenant("umbrella"), set()),
    (partner(), {"umbrella", "ours"}),
    (partner("acme"), set()),
    (OPERATOR, {"acme", "acme test", "ours", "umbrella", "platform"}),
]


@pytest.mark.slow
@pytest.mark.parametrize(("actor", "seen"), SEEN)
def test_endpoints_with_their_deliveries_attempts_and_audit(owners, actor, seen):
    for row in owners.values():
        make_attempt(make_delivery(row))
    keys = {owners[name].pk for name in seen}
    assert set(visible.visible_endpoints(actor).values_list("pk", flat=True)) == keys
    assert set(visible.visible_deliveries(actor).values_list("endpoint_id", flat=True)) == keys
    assert set(visible.visible_attempts(actor).values_list("endpoint_id", flat=True)) == keys
    audited = {row.public_id for name, row in owners.items() if name in seen or "acme" in seen & {name[:4]}}
    if actor.environment is None:
        assert set(visible.visible_audit(actor).values_list("target_id", flat=True)) == audited


@pytest.mark.parametrize(
    ("whose", "owner"),
    [
        ({"tenant_id": "alone"}, "tenant:alone"),
        ({"tenant_id": "ours"}, "tenant:ours"),
        ({"tenant_id": "ours", "actor": partner()}, "tenant:ours"),
        ({"partner_id": "umbrella"}, "partner:umbrella"),
        ({"platform": True}, "platform"),
    ],
)
def test_endpoint_created_by_a_partner_belongs_to_the_tenant(whose, owner):
    """The partner's other tenants must not bear its cost."""
    Tenant.objects.create(id="ours", partner=Partner.objects.create(id="umbrella"))
    values = {"url": URL, "events": ["*"], **whose}
    endpoint = register_endpoint(values.pop("actor", OPERATOR), values).endpoint
    assert load_configs("default", [endpoint.pk])[endpoint.pk].owner == owner


def test_the_audit_of_the_other_environment_is_hidden():
    now, theirs = timezone.now(), {"scope": "tenant", "scope_id": "acme"}
    created = {}
    for name in ("live", "test"):
        endpoint = make_endpoint(environment=name)
        job = Job.objects.create(public_id=new_id("job"), tenant_id="acme", environment=name, created_at=now)
        key = ApiKey.objects.create(
            public_id=new_id("key"), sha256=name, environment=name, created_at=now, **theirs
        )
        created[name] = {row.public_id for row in (endpoint, job, key)}
        for row in (endpoint, job, key):
            audit.record(OPERATOR, "row.changed", row)
    for name, ids in created.items():
        seen = visible.visible_audit(tenant(environment=name)).filter(action="row.changed")
        assert set(seen.values_list("target_id", flat=True)) == ids


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize(("actor", "seen"), SEEN)
def test_endpoint_lookup(owners, actor, seen):
    for name, row in owners.items():
        if name in seen:
            assert visible.get_endpoint(actor, row.public_id) == row
        else:
            with pytest.raises(NotFound) as caught:
                visible.get_endpoint(actor, row.public_id)
            assert caught.value.code == "webhook_not_found"


def test_missing_and_out_of_scope_objects_give_the_same_error():
    row = make_endpoint()
    results = []
    for public_id in (row.public_id, "whk_" + "0" * 26, "nonsense", "", "whk_\x00", "\ud800"):
        with pytest.raises(NotFound) as caught:
            visible.get_endpoint(tenant("other"), public_id)
        results.append((caught.value.code, str(caught.value)))
    assert len(set(results)) == 1


def test_deliveries_of_deleted_endpoints_are_hidden():
    row = make_endpoint()
    delivery = make_delivery(row)
    assert visible.get_delivery(tenant(), delivery.public_id) == delivery
    delete_endpoint(OPERATOR, row)
    with pytest.raises(NotFound):
        visible.get_delivery(tenant(), delivery.public_id)


def test_delivery_id_must_match_its_timestamp():
    delivery = make_delivery(make_endpoint())
    forged = delivery_id(delivery.pk, delivery.created_at + timedelta(seconds=1))
    for public_id in (forged, "dlv_nonsense", ""):
        with pytest.raises(NotFound) as caught:
            visible.get_delivery(OPERATOR, public_id)
        assert caught.value.code == "delivery_not_found"


def test_visible_events_for_each_scope():
    mine = make_event()
    ours = make_event(tenant_id="ours", partner_id="umbrella")
    platform = make_event(tenant_id=None)
    test = make_event(environment="test")
    assert set(visible.visible_events(tenant())) == {mine, test}
    assert set(visible.visible_events(tenant(environment="live"))) == {mine}
    assert set(visible.visible_events(partner())) == {ours}
    assert set(visible.visible_events(OPERATOR)) == {mine, ours, platform, test}


def test_event_lookup():
    event = make_event()
    assert visible.get_event(tenant(), event.public_id) == event
    for actor, public_id in ((tenant("other"), event.public_id), (tenant(), "evt\x00"), (tenant(), "")):
        with pytest.raises(NotFound) as caught:
            visible.get_event(actor, public_id)
        assert caught.value.code == "event_not_found"


class Hosted:
    """A TENANCY class in which the partner is the part of the tenant ID before the dash."""

    def partner_of(self, tenant_id):
        return tenant_id.partition("-")[0] if "-" in tenant_id else None

    def is_suspended(self, tenant_id, partner_id):
        return False

    def retention_days(self, tenant_id):
        return None


def test_tenancy_class_defines_a_partners_tenants(network):
    network(TENANCY="tests.actions.test_scope.Hosted")
    ours, theirs = make_endpoint(tenant_id="umbrella-1"), make_endpoint(tenant_id="other-1")
    make_endpoint(tenant_id="alone")
    assert list(visible.visible_endpoints(partner())) == [ours]
    assert list(visible.visible_endpoints(partner("other"))) == [theirs]
    assert make_endpoint(tenant_id="umbrella-2") in visible.visible_endpoints(partner())
