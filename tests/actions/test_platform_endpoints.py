"""An endpoint receives every tenant's events only if its creator asks for that with `platform`."""

import pytest

from tests.support.actions.builders import URL, make_delivery, make_event, partner, tenant
from tests.support.api.client import Api, errors
from webhooks_app import endpoints, event_type
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.python_caller import SYSTEM_ACTOR
from webhooks_app.exceptions import InvalidRequest, NotFound
from webhooks_app.models import Endpoint, OutboxEntry

pytestmark = pytest.mark.django_db


@pytest.fixture(params=["push", "pull"])
def create(request, configure):
    configure(PULL_ENDPOINTS=True)
    if request.param == "pull":
        return lambda **arguments: endpoints.create_pull(["*"], **arguments).endpoint
    return lambda **arguments: endpoints.create(URL, ["*"], **arguments).endpoint


def test_omitted_owner_is_rejected(create):
    with pytest.raises(InvalidRequest, match=r"tenant: is required.*partner.*`platform`"):
        create()
    assert not Endpoint.objects.exists()


@pytest.mark.parametrize(
    ("arguments", "scope"),
    [
        ({"platform": True}, "platform"),
        ({"tenant": "acme", "platform": False}, "tenant"),
        ({"actor": tenant()}, "tenant"),
        ({"actor": partner()}, "partner"),
    ],
)
def test_scope_of_a_new_endpoint(create, arguments, scope):
    assert create(**arguments).scope == scope


@pytest.mark.parametrize(
    "arguments",
    [
        {"platform": True, "tenant": "acme"},
        {"platform": True, "partner": "umbrella"},
        {"platform": True, "actor": tenant()},
        {"platform": True, "actor": partner()},
        {"platform": "false"},
    ],
)
def test_invalid_request_for_the_platform(create, arguments):
    with pytest.raises(InvalidRequest) as caught:
        create(**arguments)
    assert [path for path, _ in caught.value.errors] == ["platform"]


@pytest.mark.parametrize(
    "fields",
    [{}, {"tenant_id": None}, {"tenant_id": ""}, {"partner_id": ""}, {"platform": False}, {"platform": None}],
)
def test_platform_key_cannot_leave_the_owner_blank(fields):
    api = Api(create_api_key(SYSTEM_ACTOR, scope="platform", permissions=PERMISSIONS).key)
    assert errors(api.post("/webhooks", {"url": URL, "events": ["*"], **fields}))
    assert not Endpoint.objects.exists()


def test_customer_without_events_write_sends_nothing_to_the_platform(configure):
    configure(DEV_RECEIVERS=True, DESTINATIONS=["memory"])
    event_type("order.shipped")
    customer = tenant(permissions={"webhooks:manage"})
    platform = endpoints.create(URL, ["*"], platform=True).endpoint
    own = endpoints.create("memory://localhost/own", ["*"], actor=customer).endpoint
    event = make_delivery(own, make_event(body=b'{"data":{}}'), state="delivered").event

    endpoints.test(own, event_type="order.shipped", actor=customer)
    endpoints.replay(own, [event.public_id], webhook_id="new", actor=customer)
    with pytest.raises(NotFound):
        endpoints.replay(own, [event.public_id], to=platform, actor=customer)
    with pytest.raises(NotFound):
        endpoints.update(own, dead_letter_to=platform, actor=customer)

    assert not platform.deliveries.exists()
    assert not OutboxEntry.objects.filter(dispatched_at=None).exists()
