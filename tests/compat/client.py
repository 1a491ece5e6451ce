"""Calls to the REST API and the Python API that work on the working tree and on a release."""

import io
import json
from typing import Any

from django.core.management import call_command
from django.db import transaction
from django.test import Client

import webhooks_app


def emit_order(tenant: str, **options: Any) -> Any:
    """Emit an event that the endpoint of the scenario `tenant` receives."""
    if tenant == "channels":
        options["channels"] = ["eu"]
    with transaction.atomic():
        data = {"customer": "Zoë", "tenant": tenant}
        return webhooks_app.emit("order.paid", data, tenant=tenant, owner=("order", "1"), **options)


def create_key(scope: str = "platform") -> str:
    """Return a key with every permission."""
    output = io.StringIO()
    permissions = [] if scope == "platform" else ["--permission=events:write", "--permission=webhooks:manage"]
    call_command(
        "webhooks_apikey", "create", "--scope", scope, *permissions, stdout=output, stderr=io.StringIO()
    )
    return output.getvalue().strip()


class Api:
    def __init__(self, key: str, **options: Any) -> None:
        self._client = Client(headers={"Authorization": f"Bearer {key}"}, **options)

    def request(self, method: str, path: str, body: object = None, **options: Any) -> Any:
        data = "" if body is None else json.dumps(body)
        return self._client.generic(method, f"/webhooks/v1/{path}", data, "application/json", **options)

    def __call__(self, method: str, path: str, body: object = None, **options: Any) -> Any:
        """Send a request that must succeed, and return the parsed response."""
        response = self.request(method, path, body, **options)
        assert response.status_code < 300, f"{method} {path}: {response.content.decode()}"
        return json.loads(response.content or "null")
