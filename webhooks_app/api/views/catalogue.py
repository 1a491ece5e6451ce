"""The public catalogue of event types: /v1/docs/events/, /v1/asyncapi.json and /v1/schemas/.

These URLs need no login. Their content is cached by registered event type, never by request input.
"""

from collections.abc import Iterator, Sequence
from functools import cache, lru_cache
from itertools import accumulate
from json import dumps
from typing import Any, Final

from django.http import HttpResponse
from django.templatetags.static import static
from rest_framework.request import Request

from ... import __version__
from ...core.schema_refs import Schema, unique_name
from ...core.type_names import from_url_name, group_title, url_name
from ...event_types import EventType, event_types, known_type
from ..event_hooks import HEADERS, OWN, data_schema, envelope_example, envelope_schemas
from ..exceptions import ApiError
from ..renderers import ApiRenderer
from ..schema_tables import field_rows, prose
from .docs import PublicView, Types, templates

# If the fields and examples of all types need more lines than this, each type gets its own page.
_MAX_LINES: Final = 3_000


class AsyncApi(PublicView):
    """The AsyncAPI document."""

    def get(self, request: Request) -> HttpResponse:
        """Return it."""
        return self.respond(_asyncapi(event_types()), "application/json")


class SchemaOfData(PublicView):
    """The JSON Schema of an event type's data, to which CloudEvents refer."""

    def get(self, request: Request, name: str) -> HttpResponse:
        """Return it."""
        known = known_type(from_url_name(name))
        if known is None or known.schema is None:
            raise ApiError("not_found")
        return self.respond(_schema_document(known), "application/schema+json")


class Catalogue(PublicView):
    """The page for people; without JavaScript only its search is missing."""

    def get(self, request: Request) -> HttpResponse:
        """Return the page for all types, or for the one in the `type` parameter."""
        name = request.query_params.get("type")
        selected = known_type(name) if name else None
        if name and selected is None:
            raise ApiError("not_found")
        scripts = (static("webhooks_app/copy.js"), static("webhooks_app/search.js"))
        page = _page(
            (selected,) if selected else event_types(),
            static("webhooks_app/docs.css"),
            scripts,
            is_single=bool(name),
        )
        return self.respond(page, "text/html; charset=utf-8")


@cache
def _schema_document(each: EventType) -> bytes:
    rendered: bytes = ApiRenderer().render(each.published_schema)
    return rendered


@lru_cache(maxsize=2)
def _asyncapi(types: Types) -> bytes:
    components: dict[str, Any] = {}
    messages, taken = {}, {each.name for each in (*types, *OWN)}
    for each, schema in envelope_schemas(types, components):
        # Tools use the key as an identifier, so it cannot contain "/" or ":". `name` has the exact type.
        key = unique_name(each.name, taken - {each.name})
        taken.add(key)
        messages[key] = _message(each, schema)
    document = {
        "asyncapi": "3.0.0",
        "info": {
            "title": "Webhooks",
            "version": __version__,
            "description": "The events that webhooks receive.",
        },
        "defaultContentType": "application/json",
        "channels": {
            "webhook": {
                "address": None,
                "description": "The URL of each webhook.",
                "messages": messages,
            }
        },
        "components": {"schemas": components},
        "operations": {
            "sendEvent": {
                "action": "send",
                "channel": {"$ref": "#/channels/webhook"},
                "bindings": {"http": {"method": "POST", "bindingVersion": "0.3.0"}},
            }
        },
    }
    rendered: bytes = ApiRenderer().render(document)
    return rendered


def _message(each: EventType, schema: Schema) -> dict[str, Any]:
    headers = {name: {"type": "string", "description": text} for name, text in HEADERS.items()}
    return {
        "name": each.name,
        "title": each.title or each.name,
        "description": each.description,
        "headers": {"type": "object", "required": list(headers), "properties": headers},
        "payload": schema,
        "examples": [{"payload": envelope_example(each)}],
    }


@lru_cache(maxsize=1024)
def _page(types: Types, style_sheet: str, scripts: Sequence[str], *, is_single: bool) -> bytes:
    context = {
        "groups": list(groups_of(types)),
        "own": [] if is_single else [_summary(each) | _details(each) for each in OWN],
        "is_single": is_single,
        "style_sheet": style_sheet,
        "scripts": scripts,
    }
    return templates().get_template("webhooks_app/events.html").render(context).encode()


def groups_of(types: Types) -> Iterator[dict[str, Any]]:
    """Yield the types grouped by their first word, with fields and examples if those fit on one page."""
    lines = accumulate(len(each["rows"]) + each["example"].count("\n") for each in map(_details, types))
    has_details = len(types) == 1 or all(total <= _MAX_LINES for total in lines)
    groups: dict[str, list[dict[str, Any]]] = {}
    for each in types:
        entry = _summary(each) | (_details(each) if has_details else {})
        groups.setdefault(group_title(each.name), []).append(entry)
    for name, members in groups.items():
        yield {"name": name, "types": members}


def _summary(each: EventType) -> dict[str, Any]:
    return {"type": each, "description": prose(each.description), "url_name": url_name(each.name)}


@cache
def _details(each: EventType) -> dict[str, Any]:
    schema = data_schema(each)
    example = dumps(envelope_example(each), indent=2, ensure_ascii=False)
    return {"rows": field_rows(schema, schema), "example": example}
