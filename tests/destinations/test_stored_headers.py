"""An endpoint keeps its stored headers, even if new ones cannot have their names."""

import pytest
from django.db import transaction

from tests.support.net.receiver import Receiver
from webhooks_app import create_endpoint, emit, endpoints
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Endpoint
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _settings(configure):
    hosts = {"hooks.customer.com": ["127.0.0.1"]}
    configure(QUEUE="poll", ALLOW_NETWORKS=["127.0.0.0/8"], STATIC_HOSTS=hosts)


@pytest.mark.parametrize("transport", ["requests", "auto"])
def test_stored_headers_with_reserved_names_are_sent_and_can_be_updated(configure, transport):
    sent = ["Webhook_Token", "baggage", "tracestate", "traceparent", "User_Agent", "ce.id", "X_A", "X-A"]
    framing = ["Transfer_Encoding", "Content_Length"]
    with Receiver(status=204, keep_alive=False) as receiver:
        configure(TRANSPORT=transport, REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
        endpoint, _ = create_endpoint(f"http://hooks.customer.com:{receiver.port}/in", ["*"], platform=True)
        Endpoint.objects.update(headers=[{"name": name, "value": "old"} for name in sent + framing])
        endpoints.update(endpoint, headers=dict.fromkeys(sent + framing, "new"))
        with transaction.atomic():
            emit("order.paid", {})
        inline.run()
    [(headers, _)] = receiver.requests_by_name["in"]
    assert {name for name, value in headers.items() if value == "new"} == {name.lower() for name in sent}
    with pytest.raises(InvalidRequest, match="headers/0/name"):
        endpoints.update(endpoint, headers={"Webhook_Other": "new"})
