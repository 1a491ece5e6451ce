"""A loopback HTTP server and shortcuts for delivering events."""

import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from django.db import transaction
from django.utils import timezone

from tests.support.api.client import Api
from tests.support.net.receiver import Post, Receiver, Reply
from tests.support.net.receiver import Request as Received
from webhooks_app import emit
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Attempt, Delivery, EndpointState
from webhooks_app.worker import inline


class Site(NamedTuple):
    url: str
    requests: list[Received]


@contextmanager
def http_server(
    respond: Callable[[Received], tuple[int, bytes]] = lambda _: (200, b""), tls: ssl.SSLContext | None = None
) -> Iterator[Site]:
    requests: list[Received] = []

    def script(post: Post) -> Reply:
        request = Received(post.headers, post.body)
        requests.append(request)
        status, body = respond(request)
        return Reply(status, body=body)

    with Receiver(script, context=tls) as receiver:
        yield Site(f"{receiver.origin}/", requests)


def register(client: Api, url: str, **fields: Any) -> dict[str, Any]:
    response = client.post("/webhooks", {"url": url, "events": ["order.*"], **fields})
    assert response.status_code == 201, response.json()
    return response.json()


def deliver(tenant: str = "a") -> Attempt:
    """Emit and send an event, and return its attempt."""
    with transaction.atomic():
        emit("order.paid", {"total": 7}, tenant=tenant)
    inline.run()
    return Attempt.objects.latest("pk")


def retry() -> Delivery:
    """Send the only delivery without waiting for its backoff."""
    now = timezone.now()
    Delivery.objects.update(due_at=now)
    EndpointState.objects.update(due_at=now, next_at=now)
    inline.run()
    return Delivery.objects.get()


def get_cause(attempt: Attempt) -> tuple[str, str]:
    """Return the code of an attempt's explanation and the party that must fix it."""
    cause = explain_failure(AttemptResult(error=attempt.error, detail=attempt.detail))
    assert cause is not None
    return cause.code, cause.fixed_by
