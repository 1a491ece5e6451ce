"""Suspension also blocks manual sends."""

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_endpoint
from webhooks_app.actions.deliveries import attempt as sending
from webhooks_app.db.tenancy import check_not_suspended
from webhooks_app.exceptions import Conflict
from webhooks_app.models import Attempt, Endpoint, Partner, Tenant

pytestmark = pytest.mark.django_db

ALIAS = "default"


class Host:
    """A TENANCY class that suspends the tenant `acme` and the partner `umbrella`."""

    def partner_of(self, tenant_id):
        return None

    def is_suspended(self, tenant_id, partner_id):
        return tenant_id == "acme" or partner_id == "umbrella"

    def retention_days(self, tenant_id):
        return None


@pytest.fixture
def owners() -> dict[str, Endpoint]:
    """An endpoint of a tenant with a partner, of that partner, of another tenant and of the platform."""
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="umbrella"))
    return {
        "acme": make_endpoint(),
        "umbrella": make_endpoint(partner_id="umbrella"),
        "other": make_endpoint(tenant_id="other"),
        "platform": make_endpoint(tenant_id=None),
    }


def suspended_names(owners: dict[str, Endpoint]) -> list[str]:
    return [name for name, endpoint in owners.items() if rejection_code(endpoint) == "tenant_suspended"]


def rejection_code(endpoint: Endpoint) -> str | None:
    try:
        check_not_suspended(endpoint)
    except Conflict as rejected:
        return rejected.code
    return None


def test_models_can_suspend_an_owner(owners):
    assert suspended_names(owners) == []
    Tenant.objects.update(suspended_at=timezone.now())
    assert suspended_names(owners) == ["acme"]
    Partner.objects.update(suspended_at=timezone.now())
    assert suspended_names(owners) == ["acme", "umbrella"]
    Tenant.objects.update(suspended_at=None)
    assert suspended_names(owners) == ["acme", "umbrella"]
    Tenant.objects.update(partner=None)
    assert suspended_names(owners) == ["umbrella"]


def test_tenancy_class_can_suspend_an_owner(owners, network):
    network(TENANCY="tests.actions.test_suspended.Host")
    assert suspended_names(owners) == ["acme", "umbrella"]


def test_no_test_is_sent(endpoint, receiver):
    Tenant.objects.create(id="acme", suspended_at=timezone.now())
    with pytest.raises(Conflict) as caught:
        sending.send_test(OPERATOR, endpoint)
    assert caught.value.code == "tenant_suspended"
    assert (receiver.requests, Attempt.objects.count()) == ([], 0)
