"""Factories for enabled endpoints and outbox events."""

import factory
from django.db import transaction
from django.utils import timezone
from factory.django import DjangoModelFactory

from webhooks_app.destinations.encryption import encrypt_secret
from webhooks_app.events import EventRef, emit_many
from webhooks_app.models import Endpoint, EndpointSecret, EndpointState, Partner, Tenant
from webhooks_app.runtime.ids import new_id

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwMfKQ9r8GKYo="
OLD_SECRET = "whsec_b2xkIHNlY3JldCBvZiB0aGUgdGVzdHMsIDMyIGJ5dGU="


class PartnerFactory(DjangoModelFactory):
    class Meta:
        model = Partner

    id = factory.Sequence("partner-{}".format)


class TenantFactory(DjangoModelFactory):
    class Meta:
        model = Tenant

    id = factory.Sequence("tenant-row-{}".format)


class StateFactory(DjangoModelFactory):
    class Meta:
        model = EndpointState


class SecretFactory(DjangoModelFactory):
    """An endpoint's encrypted signing secret. `text` is the plaintext."""

    class Meta:
        model = EndpointSecret

    class Params:
        text = SECRET

    version = 1
    created_at = factory.LazyFunction(lambda: timezone.now())
    sealed = factory.LazyAttribute(lambda o: encrypt_secret(o.endpoint.public_id, o.version, o.text))


class EndpointFactory(DjangoModelFactory):
    """An enabled endpoint with its own tenant, subscribed to all events.

    Set state with `state__window=50`.
    """

    class Meta:
        model = Endpoint
        skip_postgeneration_save = True

    public_id = factory.LazyFunction(lambda: new_id("whk"))
    tenant_id = factory.Sequence("tenant-{}".format)
    url = factory.Sequence("https://receiver-{}.example/hook".format)
    events = ["*"]
    created_at = factory.LazyFunction(lambda: timezone.now())
    updated_at = factory.LazyFunction(lambda: timezone.now())
    state = factory.RelatedFactory(StateFactory, factory_related_name="endpoint")
    secret = factory.RelatedFactory(SecretFactory, factory_related_name="endpoint")


def emit_for(
    tenant: str | Endpoint | None, count: int = 1, *, using: str | None = None, **values: object
) -> list[EventRef]:
    """Commit `count` events of a tenant (or of an endpoint's tenant)."""
    tenant_id = tenant.tenant_id if isinstance(tenant, Endpoint) else tenant
    items = [{"type": "order.paid", "data": {"n": n}, "tenant": tenant_id, **values} for n in range(count)]
    with transaction.atomic(using=using or "default"):
        return emit_many(items, using=using)
