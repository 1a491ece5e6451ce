"""An endpoint receives every tenant's events only if its creator asks for that with `platform`."""

import pytest

from tests.support.actions.builders import URL, partner, tenant
from tests.support.api.client import Api, errors
from webhooks_app import endpoints
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.python_caller import SYSTEM_ACTOR
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Endpoint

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
