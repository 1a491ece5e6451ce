"""`receive()` takes an event through type matching, duplicates and the handler's transaction."""

import pickle
from urllib.parse import urlencode

import pytest
from django.contrib.auth.models import Group

from webhooks_app import emit
from webhooks_app.exceptions import ConfigurationError, WebhooksError
from webhooks_app.inbound import webhook_handler
from webhooks_app.models import OutboxEntry
from webhooks_app.pipeline import publisher
from webhooks_app.testing import receive

pytestmark = pytest.mark.django_db

PAID = {"id": "evt_1", "type": "invoice.paid"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


@pytest.mark.parametrize(
    ("provider", "body", "headers", "event_type"),
    [
        ("stripe", PAID, None, "invoice.paid"),
        ("stripe", '{"type": "invoice.paid"}', None, "invoice.paid"),
        ("standard", {"type": "invoice.paid"}, None, "invoice.paid"),
        ("svix", {"type": "invoice.paid"}, {"Svix-Id": "msg_1"}, "invoice.paid"),
        ("github", b'{"action": "opened"}', {"X-GitHub-Event": "issues"}, "issues.opened"),
        ("shopify", {"id": 1}, {"X-Shopify-Topic": "orders/create"}, "orders/create"),
        ("sendgrid", [{"event": "bounce", "sg_event_id": "1"}], None, "bounce"),
        ("slack", "command=%2Fdeploy&trigger_id=1", FORM, "/deploy"),
    ],
)
def test_matching_handler_is_called_once_for_each_tenant(provider, body, headers, event_type):
    seen = []
    webhook_handler(provider, event_type)(lambda webhook: seen.append((webhook.type, webhook.tenant)))
    webhook_handler(provider, "other")(seen.append)
    for tenant in (None, None, 7):
        receive(provider, body, headers=headers, tenant=tenant)
    assert seen == [(event_type, None), (event_type, "7")]


@pytest.mark.parametrize(
    "_database",
    [
        pytest.param("rolled back", marks=pytest.mark.django_db),
        pytest.param("committed", marks=pytest.mark.django_db(transaction=True)),
    ],
)
@pytest.mark.parametrize("queue", ["celery", "inline"])
def test_error_is_raised_and_rolled_back(_database, queue, configure, monkeypatch):
    configure(QUEUE=queue)
    monkeypatch.setattr(publisher, "wake_on_commit", lambda *_: pytest.fail("A worker was woken."))

    @webhook_handler("stripe", lock=lambda webhook: webhook.id)
    def create_group(webhook):
        Group.objects.create(name=f"attempt {webhook.attempt}")
        if webhook.attempt == 1:
            raise LookupError("the handler's own error")

    with pytest.raises(LookupError, match="the handler's own error"):
        receive("stripe", PAID)
    receive("stripe", PAID)
    assert [group.name for group in Group.objects.all()] == ["attempt 2"]


def test_account_with_another_name(configure):
    configure(INBOUND_SECRETS={"billing": {"scheme": "stripe", "secrets": ["whsec_k"]}})
    seen = []
    webhook_handler("billing", "invoice.*")(seen.append)
    receive("billing", PAID)
    assert [webhook.id for webhook in seen] == ["evt_1"]


def test_mistakes_are_reported():
    with pytest.raises(ConfigurationError, match="unknown provider strip;"):
        receive("strip", PAID)
    with pytest.raises(WebhooksError, match="has no type"):
        receive("github", {})


@pytest.mark.parametrize("number", ["0.123456789012345678", "10000000000000000.1", "10.50", "1E5"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "form"])
def test_forwarded_number_keeps_its_digits(number, encoding):
    @webhook_handler("github")
    def forward(webhook):
        amount = pickle.loads(pickle.dumps(webhook.data["amount"]))
        assert amount == float(number)
        emit("payment.received", {"amount": amount})

    text = f'{{"amount": {number}}}'
    body = urlencode({"payload": text}) if encoding == "form" else text.encode(encoding)
    receive("github", body, headers={"X-GitHub-Event": "push", **(FORM if encoding == "form" else {})})
    assert bytes(OutboxEntry.objects.get().body).endswith(f'"data":{{"amount":{number}}}}}'.encode())
