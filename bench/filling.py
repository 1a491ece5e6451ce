"""Bulk creation of realistic endpoints and committed events."""

import os
from collections.abc import Sequence
from typing import Any

from django.db import connection, transaction
from django.utils import timezone

from bench import sample
from bench.compat import load_internal
from webhooks_app.core.signing.keys import Secret
from webhooks_app.events import emit_many
from webhooks_app.models import Endpoint, EndpointSecret, EndpointState
from webhooks_app.pipeline import publisher
from webhooks_app.pipeline.publisher import PollQueue

BATCH_SIZE = 1_000
encrypt_secret = load_internal("destinations.encryption:encrypt_secret", "destinations.sealing:seal_secret")
new_id = load_internal("runtime.ids:new_id", "ids:new_id")


def add_endpoints(owners: Sequence[tuple[str | None, str]], *, secret: str = "", **values: Any) -> list[int]:
    """Register an endpoint with these field values for each (tenant, URL), and return the primary keys."""
    now = timezone.now()
    fields = {"events": ["*"], "created_at": now, "updated_at": now, **values}
    endpoints = [
        Endpoint(public_id=new_id("whk"), tenant_id=tenant, url=url, **fields) for tenant, url in owners
    ]
    Endpoint.objects.bulk_create(endpoints, batch_size=BATCH_SIZE)
    EndpointState.objects.bulk_create(
        [EndpointState(endpoint=endpoint) for endpoint in endpoints], batch_size=BATCH_SIZE
    )
    EndpointSecret.objects.bulk_create(
        [_build_secret(endpoint, secret) for endpoint in endpoints], batch_size=BATCH_SIZE
    )
    return [endpoint.pk for endpoint in endpoints]


def _build_secret(endpoint: Endpoint, secret: str) -> EndpointSecret:
    sealed = encrypt_secret(endpoint.public_id, 1, secret or Secret(os.urandom(32)).text)
    return EndpointSecret(endpoint=endpoint, version=1, sealed=sealed, created_at=endpoint.created_at)


def commit_events(tenants: Sequence[str], *, owners: int = 0) -> None:
    """Emit one event for each listed tenant.

    A single transaction keeps workers from starting before the timer does. The caller sends the wake-up
    message. Events are assigned round-robin to `owners` sequence owners, or have no owner if it is 0.
    """
    publisher.install(PollQueue())
    try:
        with transaction.atomic():
            emit_many(
                {
                    "type": sample.TYPE,
                    "data": sample.data(),
                    "tenant": tenant,
                    "owner": ("order", str(number % owners)) if owners else None,
                }
                for number, tenant in enumerate(tenants)
            )
    finally:
        publisher.reset()


def analyze() -> None:
    """Give the planner the statistics that autovacuum would have gathered by now."""
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE")
