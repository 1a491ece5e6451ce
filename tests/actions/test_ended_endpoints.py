"""A REST hook service unsubscribes with a 410 response, which must not use up its owner's endpoints."""

from datetime import timedelta
from functools import partial

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import URL, together
from tests.support.net.receiver import Receiver
from webhooks_app import emit, endpoints
from webhooks_app.exceptions import LimitReached
from webhooks_app.models import AuditEntry, EndpointState
from webhooks_app.ops.alerts.detection import count_receiver_problems
from webhooks_app.ops.doctor.flow import check_endpoints
from webhooks_app.ops.overview import needs_attention
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def small_limit(network):
    network(MAX_ENDPOINTS=2)


def subscribe(tenant="acme", **options):
    return endpoints.create(URL, ["order.paid"], tenant, **options).endpoint


def end(endpoint, reason="gone"):
    state = EndpointState.objects.filter(pk=endpoint.pk)
    state.update(enabled=False, disabled_reason=reason, disabled_at=endpoint.created_at)
    return endpoint


def test_ended_hooks_do_not_block_new_ones():
    end(subscribe())
    end(subscribe())
    subscribe()
    subscribe()
    with pytest.raises(LimitReached):
        subscribe()
    assert endpoints.list(tenant="acme").count() == 4


@pytest.mark.parametrize("reason", ["manual", "failing", "expired"])
def test_other_disabled_endpoints_count(reason):
    end(subscribe(), reason)
    subscribe()
    with pytest.raises(LimitReached):
        subscribe()


def test_only_the_newest_ended_hooks_are_kept():
    others = [end(subscribe("globex")), end(subscribe(environment="test"))]
    ended = [end(subscribe()) for _ in range(6)]
    newest = subscribe()
    assert list(endpoints.list()) == [*others, *ended[-2:], newest]
    deletions = AuditEntry.objects.filter(action="webhook.deleted")
    assert sorted(deletions.values_list("target_id", "actor_kind")) == [
        (endpoint.public_id, "system") for endpoint in ended[:4]
    ]


@pytest.mark.parametrize("changes", [{"enabled": True}, {"url": f"{URL}/new"}])
def test_ended_hook_needs_room_to_return(network, changes):
    network(URL_CHANGE="disable")
    ended = end(subscribe())
    subscribe()
    second = subscribe()
    with pytest.raises(LimitReached):
        endpoints.update(ended, **changes)
    assert endpoints.update(ended, description="Ended").state.disabled_reason == "gone"
    endpoints.delete(second)
    assert endpoints.update(ended, **changes).state.disabled_reason != "gone"


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_requests_share_the_last_place():
    ended = [end(subscribe()) for _ in range(3)]
    subscribe()
    jobs = [partial(endpoints.update, endpoint, enabled=True) for endpoint in ended[1:]]
    results = together(*jobs, subscribe, subscribe)
    assert sum(isinstance(result, LimitReached) for result in results) == 3, results
    assert endpoints.list().filter(state__enabled=True).count() == 2


@pytest.mark.parametrize(("owner", "is_problem"), [({"tenant": "acme"}, False), ({"platform": True}, True)])
def test_tenant_that_unsubscribes_is_not_a_problem(network, owner, is_problem):
    with Receiver(status=410) as receiver:
        network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
        url = f"http://hooks.customer.com:{receiver.port}/in"
        endpoint = endpoints.create(url, ["order.paid"], **owner).endpoint
        with transaction.atomic():
            emit("order.paid", {}, tenant="acme")
        inline.run()
    assert endpoints.get(endpoint).state.disabled_reason == "gone"
    assert any(endpoint.public_id in finding.message for finding in check_endpoints()) == is_problem
    # The response can be a mistake, so the overview shows it for a day.
    assert endpoints.list().filter(needs_attention()).exists()
    EndpointState.objects.update(disabled_at=timezone.now() - timedelta(hours=25))
    assert endpoints.list().filter(needs_attention()).exists() == is_problem
    assert count_receiver_problems().disabled == is_problem
