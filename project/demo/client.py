"""An HTTP client that calls the REST API as a customer would, and simulates Stripe."""

import hmac
import json
import os
import time
import urllib.request
from dataclasses import dataclass
from typing import Any

from project.demo.customers import Consumer

TIMEOUT_SECONDS = 10


@dataclass(frozen=True, slots=True)
class Client:
    """Calls the API at `site` with an API key. All methods raise HTTPError for an error response."""

    site: str
    key: str

    def register(self, consumer: Consumer, port: int) -> dict[str, Any]:
        """Register a consumer's endpoint.

        Return the response, which is the only one to include the secret.
        """
        payload = {
            "url": build_url(consumer, port),
            "events": ["order.*"],
            "description": f"{consumer.name} orders",
            "policy_overrides": {"waits": list(consumer.waits), **consumer.policy},
            "ordering": consumer.ordering,
        }
        if consumer.tenant:
            payload["tenant_id"] = consumer.tenant
        else:
            payload["platform"] = True
        return self._post("webhooks", payload)

    def register_queue(self, consumer: Consumer, port: int) -> None:
        """Register a Redis stream as an additional destination for the consumer."""
        url = f"redis://queue.{consumer.tenant}.localhost:{port}/orders"
        payload = {"url": url, "events": ["order.*"], "tenant_id": consumer.tenant}
        self._post("webhooks", {**payload, "description": f"{consumer.name}'s queue"})

    def pay(self, order: int) -> None:
        """Send the shop a signed Stripe webhook that reports a payment for the order."""
        payment_intent = {"metadata": {"order": order}}
        event = {"id": f"evt_{order}", "type": "payment_intent.succeeded", "data": {"object": payment_intent}}
        body, now = json.dumps(event).encode(), int(time.time())
        key = os.environ["STRIPE_WEBHOOK_SECRET"].encode()
        signature = hmac.digest(key, f"{now}.".encode() + body, "sha256").hex()
        headers = {"Stripe-Signature": f"t={now},v1={signature}", "Content-Type": "application/json"}
        request = urllib.request.Request(f"{self.site}/webhooks/in/stripe/", data=body, headers=headers)
        urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS).close()

    def recover(self, webhook_id: str, since: str) -> dict[str, Any]:
        """Start recovering the events that an endpoint missed, and return the job."""
        return self._post(f"webhooks/{webhook_id}/recover", {"since": since})

    def _post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        request = urllib.request.Request(
            f"{self.site}/v1/{path}",
            data=json.dumps(body).encode(),
            headers={"Authorization": f"Bearer {self.key}", "Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
            data: dict[str, Any] = json.load(response)
        return data


def build_url(consumer: Consumer, port: int) -> str:
    """Return a consumer's endpoint URL."""
    return f"https://{consumer.host}:{port}/orders"
