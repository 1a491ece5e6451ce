"""The examples in the guides to credentials, destinations, agents, providers and extensions work."""

import hmac
import json
import re
import sys
from pathlib import Path
from textwrap import dedent
from types import ModuleType, SimpleNamespace
from unittest.mock import Mock

import pytest
from standardwebhooks import Webhook

from tests.conformance.driving import SECRET
from tests.support.brokers.pubsub import make_key_file
from webhooks_app import endpoints, event_types
from webhooks_app.models import Endpoint, Tenant
from webhooks_app.testing import receive

pytestmark = pytest.mark.django_db
HOWTO = Path(__file__).parents[2] / "docs" / "howto"
EXAMPLE_HOSTS = (
    "*.example.com",
    "*.eu-west-1.amazonaws.com",
    "*.servicebus.windows.net",
    "hooks.slack.com",
    "*.googleapis.com",
)


def read_examples(page, containing):
    """Return the page's Python examples that contain a text."""
    blocks = re.findall(r"(?s)```python\n(.*?)```", (HOWTO / page).read_text("utf-8"))
    examples = [dedent(block) for block in blocks if containing in block]
    assert examples
    return examples


@pytest.fixture
def shop(monkeypatch):
    """The namespace of the module `shop.webhooks`, which the examples of settings name."""
    module = ModuleType("shop.webhooks")
    monkeypatch.setitem(sys.modules, "shop", ModuleType("shop"))
    monkeypatch.setitem(sys.modules, "shop.webhooks", module)
    return vars(module)


@pytest.fixture
def apply_settings(product):
    """Return a function that applies a page's examples of settings."""

    def apply(page):
        values = {}
        for example in read_examples(page, "# settings.py"):
            exec(example, {"WEBHOOKS": values})
        product(**values)

    return apply


@pytest.fixture
def example_hosts(product):
    """Resolve the examples' host names without DNS. No test sends a request to them."""
    product(STATIC_HOSTS={host: ["127.0.0.1"] for host in (*EXAMPLE_HOSTS, "*.customer.com")})


@pytest.mark.parametrize(
    "page", ["chat.md", *sorted(f"destinations/{path.name}" for path in HOWTO.glob("destinations/*.md"))]
)
def test_endpoints_are_accepted(page, product, apply_settings, example_hosts, tmp_path, monkeypatch):
    (tmp_path / "key.json").write_text(make_key_file())
    monkeypatch.chdir(tmp_path)
    apply_settings("destinations/aws.md")
    product(DESTINATIONS=["rabbitmq", "redis", "kafka", "nats", "sqs", "s3", "pubsub"])
    examples = read_examples(page, "endpoints.create(")
    exec("\n".join(examples), {})
    assert Endpoint.objects.filter(tenant_id="acme").count() == len(examples)


def test_resolver_supplies_the_referenced_secrets(
    shop, apply_settings, example_hosts, consumer, emit, tmp_path
):
    [resolver] = read_examples("credentials.md", "def resolve_secret")
    exec(resolver, shop)
    shop["ROOT"] = tmp_path
    folder = tmp_path / "tenants/acme/live/billing"
    folder.mkdir(parents=True)
    (folder / "signing-secret").write_text(f"{SECRET}\n")
    (folder / "api-key").write_text("the-key\n")
    apply_settings("credentials.md")

    examples = "\n".join(read_examples("credentials.md", "endpoints.create("))
    exec(examples.replace("https://billing.example.com/orders", consumer.url), {})
    emit()

    [request] = consumer.requests
    assert request.headers["authorization"] == "Bearer the-key"
    Webhook(SECRET).verify(request.body, request.headers)


def test_custom_scheme_and_format(shop, apply_settings, consumer, emit):
    exec("\n".join(read_examples("extensions.md", "class ")), shop)
    apply_settings("extensions.md")
    options = {"secret": SECRET, "signing": ["shop", "v1"], "format": "shop", "external_id": "17"}
    endpoints.create(consumer.url, ["order.*"], tenant="acme", **options)
    emit({"total": 7})

    [request] = consumer.requests
    assert json.loads(request.body) == {"hook": "17", "event": "order.paid", "payload": {"total": 7}}
    content = request.headers["x-shop-timestamp"].encode() + b"." + request.body
    assert request.headers["x-shop-signature"] == hmac.digest(SECRET.encode(), content, "sha256").hex()


@pytest.fixture
def agent(shop):
    """An agent with access to every task. The views of the page are in `shop`."""
    exec("\n".join(read_examples("agents.md", "def ")), shop)
    client = Tenant.objects.create(id="acme")
    client.tasks = Mock()
    return client


def call_view(view, agent, method, params):
    message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    request = SimpleNamespace(body=json.dumps(message), user=SimpleNamespace(client=agent))
    return json.loads(view(request).content)["result"]


def test_a2a_client_is_notified(shop, agent, consumer, django_capture_on_commit_callbacks):
    call_view(shop["rpc"], agent, "CreateTaskPushNotificationConfig", {"taskId": "t1", "url": consumer.url})
    with django_capture_on_commit_callbacks(execute=True):
        shop["complete"](Mock(public_id="t1", context_id="c1", client=agent))

    [request] = consumer.requests
    update = {"taskId": "t1", "contextId": "c1", "status": {"state": "TASK_STATE_COMPLETED"}}
    assert json.loads(request.body) == {"statusUpdate": update}


def test_mcp_client_lists_event_types(shop, agent, product):
    product(MCP_EVENTS=True)
    event_types.event_type("order.paid")
    result = call_view(shop["mcp_rpc"], agent, "events/list", {})
    assert [event["name"] for event in result["events"]] == ["order.paid"]


def test_provider_handler_marks_the_order_as_paid(shop, monkeypatch):
    orders = Mock()
    monkeypatch.setitem(sys.modules, "shop.models", SimpleNamespace(Order=SimpleNamespace(objects=orders)))
    shop["__package__"] = "shop"
    exec("\n".join(read_examples("receive-from-providers.md", "paid(")), shop)
    receive("stripe", {"id": "evt_1", "type": "invoice.paid", "data": {"object": {"id": "in_1"}}})
    orders.filter.assert_called_once_with(invoice="in_1")
    orders.filter.return_value.update.assert_called_once_with(paid=True)
