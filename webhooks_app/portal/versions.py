"""The page on which a customer compares, tries and switches the versions of an endpoint's event types."""

import json
from functools import partial
from typing import Final, NamedTuple

from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect

from .. import conf
from ..actions.access.actor import Actor
from ..conf.routing import reverse_url
from ..core.extensions import RENDER_ERRORS, ExtensionError
from ..event_types import EventType, list_versioned_types
from ..exceptions import Conflict, InvalidRequest, NotFound, PermissionDenied
from ..models import Endpoint, EndpointState
from .page import customer_view, render
lazy from ..actions.access.visible import get_endpoint, get_forbidden_types
lazy from ..actions.deliveries.examples import preview_example
lazy from ..actions.endpoints.update import update_endpoint
lazy from ..actions.endpoints.versions import get_switch_warnings
lazy from ..destinations.published_types import publish_event_type
lazy from .endpoint_header import build_header_context, load_endpoint_account

# The field that states the version, in the formats whose signed body has one.
_SIGNED_FIELDS: Final = {"envelope": "type_version", "cloudevents": "typeversion"}


class _Version(NamedTuple):
    """One version of a type, as an endpoint would receive it. `error` says why it has no example."""

    number: int
    is_available: bool
    example: str
    error: str
    warnings: list[str]


class _TypeRow(NamedTuple):
    """A subscribed type with the version that the endpoint receives, and the versions to show."""

    type: EventType
    in_use: int
    versions: list[_Version]


@customer_view
def show_versions(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Show the versions of each subscribed type that has several. A POST request switches one type."""
    endpoint = get_endpoint(actor, id)
    forbidden_types = get_forbidden_types(actor)
    types = {
        definition.name: definition
        for definition in list_versioned_types(endpoint.events)
        if definition.name not in forbidden_types
    }
    is_offered = "format" in conf.current().PORTAL_OPTIONS
    if request.method == "POST":
        if not is_offered:
            raise PermissionDenied("the portal does not offer a choice of payload versions")
        _switch(request, actor, endpoint, types.get(request.POST.get("event_type", "")))
        return redirect(f"{reverse_url('webhooks_portal:versions', [id], request=request)}?done=switched")
    return render(
        request,
        "versions",
        **build_header_context(load_endpoint_account(actor, endpoint), "versions"),
        rows=[_build_row(endpoint, definition) for definition in types.values()],
        is_offered=is_offered,
        version_field=_SIGNED_FIELDS.get(endpoint.format),
    )


def read_version(request: HttpRequest, name: str) -> int:
    """Return the version in a hidden input."""
    try:
        return int(request.POST.get(name, ""))
    except ValueError:
        raise InvalidRequest([(name, "must be a whole number")]) from None


def _switch(request: HttpRequest, actor: Actor, endpoint: Endpoint, definition: EventType | None) -> None:
    if definition is None:
        raise NotFound("the endpoint does not subscribe to this event type")
    version = read_version(request, "version")
    # A form that is submitted twice finds its own version.
    check = partial(_check_version_in_use, definition, {read_version(request, "seen"), version})
    update_endpoint(actor, endpoint, {"event_versions": {definition.name: version}}, check=check)


def _check_version_in_use(
    definition: EventType, expected: set[int], endpoint: Endpoint, state: EndpointState
) -> None:
    if definition.get_sent_version(endpoint.pinned_versions) not in expected:
        raise Conflict("the endpoint's version has changed since the page was loaded")


def _build_row(endpoint: Endpoint, definition: EventType) -> _TypeRow:
    in_use = definition.get_sent_version(endpoint.pinned_versions)
    available = publish_event_type(definition).available_versions
    versions = []
    for number in sorted({in_use, *available}):
        example = error = ""
        try:
            if data := preview_example(endpoint, definition, number):
                example = json.dumps(json.loads(data), indent=2, ensure_ascii=False)
        except ExtensionError as failure:
            error = RENDER_ERRORS[failure.code]
        warnings = get_switch_warnings(endpoint, definition, in_use, number)
        versions.append(_Version(number, number in available, example, error, warnings))
    return _TypeRow(definition, in_use, versions)
