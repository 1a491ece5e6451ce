"""Chat services on loopback, under their real host names."""

from typing import Any

import pytest

from tests.conformance.consumer import HOST, Consumer

TOKEN = "Zq81LmT0kenOfTheChannel7"
SERVICES = {
    "slack": ("hooks.slack.com", f"/services/T01/B01/{TOKEN}"),
    "discord": ("discord.com", f"/api/webhooks/12/{TOKEN}?thread_id=3"),
    "teams": ("acme.webhook.office.com", f"/webhookb2/a@b/IncomingWebhook/{TOKEN}/c"),
    "workflow": ("a.environment.api.powerplatform.com", f"/powerautomate/automations/direct/a?sig={TOKEN}"),
}
HOSTS = [HOST, "discordapp.com", *(host for host, _ in SERVICES.values())]


@pytest.fixture(scope="module")
def certificate(authority: Any) -> Any:
    return authority.context(*HOSTS)


@pytest.fixture
def urls(product: Any, consumer: Consumer) -> dict[str, str]:
    product(STATIC_HOSTS={host: ["127.0.0.1"] for host in HOSTS})
    return {name: f"https://{host}:{consumer.server.port}{path}" for name, (host, path) in SERVICES.items()}
