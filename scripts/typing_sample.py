"""A project's code, as a type checker must judge it. `make lint` checks this module, and nothing runs it.

mypy reports an unused `type: ignore`, so each one asserts that a mistake is caught.
"""

from django.db.models import Model
from django.http import HttpResponse
from django.utils.translation import gettext_lazy

import webhooks_app
from webhooks_app import agents, destinations, endpoints, event_type, inbound, topics
from webhooks_app.extensions import BodyFormat, SignatureScheme
from webhooks_app.inbound import WebhookRequest, webhook

TEXT = gettext_lazy("Order paid")


def use_documented_calls() -> bool:
    """Pass sets and lazy translations, and read an endpoint's state."""
    event_type("order.paid", title=TEXT, description=TEXT)
    endpoint = endpoints.get("whk_1")
    endpoints.update(endpoint, fields={"total"}, acknowledged_fields={"order.paid:email"})
    endpoints.update(endpoint, metadata={"plan": TEXT}, headers={"X-Plan": TEXT})
    webhooks_app.create_portal_link("acme", account_name=TEXT)
    webhooks_app.Actor("user", "7", "tenant", "acme", account_name=TEXT)
    return endpoint.state.enabled


@webhook("whsec_1")
def receive(request: WebhookRequest) -> HttpResponse:
    """Read what the decorator adds to the request."""
    return HttpResponse(f"{request.webhook.id} {request.event['type']}")


def pass_options_for_verification() -> None:
    """Pass the options of `verify()` to the decorator, and misspell one."""
    webhook("whsec_1", schemes=["v1", "sha256"], hash_header="X-Signature")
    webhook("whsec_1", scheme=["v1"])  # type: ignore[call-arg]


class TranslatedFormat(BodyFormat):
    """A format with a lazy label."""

    label = TEXT


class TranslatedScheme(SignatureScheme):
    """A scheme with a lazy label."""

    label = TEXT


def misspell_names() -> list[object]:
    """Use a wrong name from each module that imports its names on first use."""
    return [
        webhooks_app.emitt,  # type: ignore[attr-defined]
        agents.mpc,  # type: ignore[attr-defined]
        destinations.Brocker,  # type: ignore[attr-defined]
        inbound.verifi,  # type: ignore[attr-defined]
        topics.Sorce,  # type: ignore[attr-defined]
    ]


def connect_with_typed_keywords(model: type[Model]) -> None:
    """Pass the arguments of `emit()` as paths and functions, and misspell one."""
    events = {"created": "order.created"}
    webhooks_app.connect_model(model, events=events, serializer=str, tenant="shop_id", owner=lambda row: row)
    webhooks_app.connect_model(model, events=events, serializer=str, tennant="id")  # type: ignore[call-arg]
