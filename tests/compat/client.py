"""A REST API client that works with every release."""

import json
from typing import Any

from django.test import Client


class Api:
    def __init__(self, key: str) -> None:
        self._client = Client(headers={"Authorization": f"Bearer {key}"})

    def __call__(self, method: str, path: str, body: object = None, **options: Any) -> Any:
        """Send a request that must succeed, and return the parsed response."""
        data = "" if body is None else json.dumps(body)
        response = self._client.generic(method, f"/webhooks/v1/{path}", data, "application/json", **options)
        assert response.status_code < 300, f"{method} {path}: {response.content.decode()}"
        return json.loads(response.content or "null")
