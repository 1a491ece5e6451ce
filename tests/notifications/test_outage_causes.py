"""The pages and the API name an outage of the sender's network as the cause of its failures."""

from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from tests.support.ops.outages import SETTINGS, Operation
from tests.support.pages.portal_fixtures import actor_of, visitor
from tests.support.pipeline.fixtures import clock, receiver, wait
from tests.support.pipeline.receiver import OK, reply
from webhooks_app import endpoints
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Attempt
from webhooks_app.ops.undelivered.account import load_account

__all__ = ["clock", "receiver", "visitor", "wait"]

pytestmark = [pytest.mark.django_db, pytest.mark.slow]

DNS = AttemptResult(error="dns", detail="temporary")
ADVICE = "DNS records"


@pytest.fixture
def operation(network, wait, monkeypatch):
    network(**SETTINGS, ACTOR_RESOLVER=f"{actor_of.__module__}.actor_of", PULL_ENDPOINTS=True)
    return Operation(wait, monkeypatch)


@pytest.fixture
def customers(operation, receiver):
    """The endpoints in an outage. The first one also failed once before it."""
    customers = operation.add_working(3, policy_overrides={"waits": []})
    receiver.script(customers[0], DNS)
    operation.run(2, busy=customers)
    for endpoint in customers:
        receiver.always(endpoint, DNS)
    operation.run(20, step=10, busy=customers)
    return customers


def test_every_page_names_the_outage(operation, customers, receiver, admin_client, visitor):
    endpoint = customers[0]
    portal = visitor(f"jo@{endpoint.tenant_id}")
    earlier, attempt, _ = endpoint.attempts.filter(error="dns").order_by("created_at")
    test = endpoints.test(endpoint)
    pages = [
        (portal, "webhooks_portal:webhooks"),
        (portal, "webhooks_portal:webhook", endpoint.public_id),
        (portal, "webhooks_portal:delivery", attempt.delivery.public_id),
        (portal, "webhooks_portal:tested", test.public_id),
        (portal, "webhooks_portal:missed", endpoint.public_id),
        (admin_client, "admin:app_list", "webhooks_app"),
        (admin_client, "admin:webhooks_app_endpoint_changelist"),
        (admin_client, "admin:webhooks_app_endpoint_change", endpoint.pk),
        (admin_client, "admin:webhooks_app_delivery_changelist"),
        (admin_client, "admin:webhooks_app_delivery_change", attempt.delivery_id),
        (admin_client, "admin:webhooks_app_attempt_change", attempt.pk),
    ]

    def read(client, name, *args):
        return client.get(reverse(name, args=args)).content.decode()

    def check(message):
        for page in pages:
            text = read(*page)
            assert message in text, page
            assert ADVICE not in text, page
            assert "last failure since" not in text, page
            assert "Then send a test" not in text, page
        assert ADVICE in read(portal, "webhooks_portal:delivery", earlier.delivery.public_id)
        health = portal.get(f"/webhooks/v1/webhooks/{endpoint.public_id}/health").json()
        assert (health["cause"]["code"], health["cause"]["message"]) == ("network", message)
        assert health["undelivered"]["fixed_by"] == "sender"

    check("Our own network is down.")
    receiver.always(customers[1], OK)
    operation.run(20, step=10, busy=customers[1:2])
    check("Our own network was down.")
    operation.run(1, busy=[endpoint])
    assert ADVICE in read(portal, "webhooks_portal:webhook", endpoint.public_id)


def test_failure_while_a_page_is_built(customers):
    started_at = timezone.now() - timedelta(seconds=1)
    assert load_account(endpoints.get(customers[0].public_id), started_at).explain().code == "network"


def test_other_failures_in_the_period_keep_their_causes(operation, customers, receiver, admin_client):
    consumer = endpoints.create_pull(["order.*"], tenant="acme").endpoint
    operation.run(1, busy=[consumer])
    assert endpoints.pull(consumer)
    operation.run(20, step=20)
    endpoints.pull(consumer)
    receiver.always(customers[0], reply(500))
    for attempt, text in [
        (Attempt.objects.get(endpoint=consumer), "did not acknowledge"),
        (endpoints.test(customers[0]), "server returned 500"),
    ]:
        page = admin_client.get(reverse("admin:webhooks_app_attempt_change", args=[attempt.pk]))
        assert text in page.content.decode()


def test_expired_certificate_and_mistyped_host_keep_their_causes(operation, customers, receiver, visitor):
    expired, mistyped, _ = customers
    receiver.always(expired, AttemptResult(error="tls", detail="expired"))
    receiver.always(mistyped, AttemptResult(error="dns", detail="not_found"))
    operation.run(1, busy=customers)
    # A faulty resolver can deny that a working host exists, so its deliveries still name the outage.
    for endpoint, text, code in [
        (mistyped, "does not exist", "network"),
        (expired, "certificate has expired", "certificate_expired"),
    ]:
        portal = visitor(f"jo@{endpoint.tenant_id}")
        page = portal.get(reverse("webhooks_portal:tested", args=[endpoints.test(endpoint).public_id]))
        assert text in page.content.decode()
        health = portal.get(f"/webhooks/v1/webhooks/{endpoint.public_id}/health").json()
        assert health["cause"]["code"] == code
