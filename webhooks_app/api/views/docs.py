"""The public OpenAPI document (/v1/openapi.json) and reference page (/v1/docs/).

These URLs need no login, so each process renders them once. The API's mount path is substituted
afterwards, because a URL pattern can match any number of paths.
"""

from collections.abc import Mapping
from functools import cache, lru_cache
from json import dumps
from pathlib import Path
from typing import Any, Final

from django.http import HttpResponse, HttpResponseNotModified
from django.template.backends.django import DjangoTemplates
from django.templatetags.static import static
from django.utils.encoding import escape_uri_path
from django.utils.html import escape
from rest_framework.request import Request

from ...event_types import EventType, event_types
from ..errors import CATALOGUE
from ..event_hooks import event_hooks
from ..exceptions import MEDIA_TYPE
from ..parsers import MEDIA_TYPE as JSON
from ..renderers import ApiRenderer, digest, is_unchanged
from ..schema import document
from ..schema_tables import field_row, field_rows, prose
from .base import BaseView

# Stands for that place until then.
_PLACE: Final = "/PLACE-OF-THE-API"
_OPENAPI: Final = "/v1/openapi.json"
_DOCS: Final = "/v1/docs/"
CATALOGUE_PAGE: Final = "/v1/docs/events/"

Types = tuple[EventType, ...]


# Hashing a large document would cost more than the rest of the request.
_cached_digest = lru_cache(maxsize=8)(digest)


class PublicView(BaseView):
    """A view whose response may be kept a while."""

    def respond(self, content: bytes, content_type: str) -> HttpResponse:
        """Return the content, unless the caller has it already."""
        self.headers["Cache-Control"] = "public, max-age=300"
        self.headers["ETag"] = f'"{_cached_digest(content)}"'
        if is_unchanged(self.request._request, self.headers["ETag"]):
            return HttpResponseNotModified()
        return HttpResponse(content, content_type=content_type)


class OpenApi(PublicView):
    """The OpenAPI document."""

    def get(self, request: Request) -> HttpResponse:
        """Return it, with the place where this host mounts the API."""
        return self.respond(_mounted_openapi(event_types(), _place(request, _OPENAPI)), "application/json")


class Docs(PublicView):
    """The page for people: plain HTML with a style sheet of ours, so it works without the internet."""

    def get(self, request: Request) -> HttpResponse:
        """Return the page."""
        page = _page(static("webhooks_app/docs.css"))
        content = page.replace(_PLACE.encode(), escape(_place(request, _DOCS)).encode())
        return self.respond(content, "text/html; charset=utf-8")


def _place(request: Request, path: str) -> str:
    return escape_uri_path(request.path).removesuffix(path)


@lru_cache(maxsize=2)
def _mounted_openapi(types: Types, place: str) -> bytes:
    return _openapi(types, has_place=bool(place)).replace(_PLACE.encode(), place.encode())


@lru_cache(maxsize=2)
def _openapi(types: Types, *, has_place: bool) -> bytes:
    rendered: bytes = ApiRenderer().render(_document(types, has_place=has_place))
    return rendered


@lru_cache(maxsize=2)
def _page(style_sheet: str) -> bytes:
    document = _document((), has_place=True)
    context = {
        "info": document["info"],
        "sections": Reference(document).sections(),
        "errors": CATALOGUE,
        "openapi": _PLACE + _OPENAPI,
        "catalogue": _PLACE + CATALOGUE_PAGE,
        "style_sheet": style_sheet,
    }
    return templates().get_template("webhooks_app/docs.html").render(context).encode()


def _document(types: Types, *, has_place: bool) -> dict[str, Any]:
    servers = {"servers": [{"url": _PLACE}]} if has_place else {}
    base = document()
    schemas = dict(base["components"]["schemas"])
    hooks = event_hooks(types, schemas)
    return {**base, **servers, "components": {**base["components"], "schemas": schemas}, "webhooks": hooks}


@cache
def templates() -> DjangoTemplates:
    """Return an engine of our own: a host that only serves an API has none, or one for Jinja2."""
    folder = Path(__file__).parents[2] / "templates"
    return DjangoTemplates({"NAME": "webhooks_app", "DIRS": [folder], "APP_DIRS": False, "OPTIONS": {}})


class Reference:
    """The document as what the page shows: references followed, nested objects told in dotted names."""

    def __init__(self, document: Mapping[str, Any]) -> None:
        self._document = document

    def sections(self) -> list[dict[str, Any]]:
        """Return the tags, each with its operations."""
        prefix = self._document["servers"][0]["url"]
        entries = [
            (operation["tags"][0], self._entry(method, prefix + path, operation))
            for path, methods in self._document["paths"].items()
            for method, operation in methods.items()
        ]
        return [
            {**tag, "entries": [entry for name, entry in entries if name == tag["name"]]}
            for tag in self._document["tags"]
        ]

    def _entry(self, method: str, path: str, operation: Mapping[str, Any]) -> dict[str, Any]:
        body = operation.get("requestBody", {}).get("content", {}).get(JSON, {})
        example = body.get("example")
        return {
            "id": operation["operationId"],
            "method": method.upper(),
            "path": path,
            "summary": operation["summary"],
            "description": prose(operation["description"]),
            "parameters": [
                field_row(
                    each["name"],
                    each["schema"],
                    self._document,
                    required=each.get("required", False),
                    description=each.get("description", ""),
                )
                for each in operation.get("parameters", [])
            ],
            "body": field_rows(body.get("schema", {}), self._document),
            "example": dumps(example, indent=2, ensure_ascii=False) if example else "",
            "responses": [
                {
                    "status": status,
                    "description": prose(each["description"]),
                    "members": [
                        row
                        for kind, media in each.get("content", {}).items()
                        if kind != MEDIA_TYPE
                        for row in field_rows(media["schema"], self._document)
                    ],
                }
                for status, each in operation["responses"].items()
            ],
        }
