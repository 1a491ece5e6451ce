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
from ...pages.event_schemas import build_webhooks_section
from ...pages.schema_tables import field_row, field_rows, prose
from ..errors import ERROR_CATALOG
from ..exceptions import MEDIA_TYPE
from ..parsers import MEDIA_TYPE as JSON
from ..renderers import ApiRenderer, digest, is_unchanged
from ..schema import document
from .base import BaseView

# Replaced with the API's mount path after rendering.
_PREFIX_PLACEHOLDER: Final = "/PLACE-OF-THE-API"
_OPENAPI_PATH: Final = "/v1/openapi.json"
_DOCS_PATH: Final = "/v1/docs/"
_CATALOG_PATH: Final = "/v1/docs/events/"

Types = tuple[EventType, ...]


# Hashing a large document would cost more than the rest of the request.
_cached_digest = lru_cache(maxsize=8)(digest)


class PublicView(BaseView):
    """A view that needs no authentication and whose response can be cached for five minutes."""

    def respond(self, content: bytes, content_type: str) -> HttpResponse:
        """Return the content, or a 304 if `If-None-Match` matches its ETag."""
        self.headers["Cache-Control"] = "public, max-age=300"
        self.headers["ETag"] = f'"{_cached_digest(content)}"'
        if is_unchanged(self.request._request, self.headers["ETag"]):
            return HttpResponseNotModified()
        return HttpResponse(content, content_type=content_type)


class OpenApi(PublicView):
    """The OpenAPI document."""

    def get(self, request: Request) -> HttpResponse:
        """Return the document with the API's mount path as its server URL."""
        return self.respond(
            _mounted_openapi(event_types(), _get_mount_path(request, _OPENAPI_PATH)), "application/json"
        )


class Docs(PublicView):
    """The HTML API reference. It loads no external resources, so it works offline."""

    def get(self, request: Request) -> HttpResponse:
        """Return the page."""
        page = _render_page(static("webhooks_app/docs.css"))
        content = page.replace(
            _PREFIX_PLACEHOLDER.encode(), escape(_get_mount_path(request, _DOCS_PATH)).encode()
        )
        return self.respond(content, "text/html; charset=utf-8")


def _get_mount_path(request: Request, path: str) -> str:
    return escape_uri_path(request.path).removesuffix(path)


@lru_cache(maxsize=2)
def _mounted_openapi(types: Types, mount_path: str) -> bytes:
    return _render_openapi(types, has_prefix=bool(mount_path)).replace(
        _PREFIX_PLACEHOLDER.encode(), mount_path.encode()
    )


@lru_cache(maxsize=2)
def _render_openapi(types: Types, *, has_prefix: bool) -> bytes:
    rendered: bytes = ApiRenderer().render(_document(types, has_prefix=has_prefix))
    return rendered


@lru_cache(maxsize=2)
def _render_page(style_sheet: str) -> bytes:
    document = _document((), has_prefix=True)
    context = {
        "info": document["info"],
        "sections": Reference(document).sections(),
        "errors": ERROR_CATALOG,
        "openapi": _PREFIX_PLACEHOLDER + _OPENAPI_PATH,
        "catalogue": _PREFIX_PLACEHOLDER + _CATALOG_PATH,
        "style_sheet": style_sheet,
    }
    return get_template_engine().get_template("webhooks_app/docs.html").render(context).encode()


def _document(types: Types, *, has_prefix: bool) -> dict[str, Any]:
    servers = {"servers": [{"url": _PREFIX_PLACEHOLDER}]} if has_prefix else {}
    base = document()
    schemas = dict(base["components"]["schemas"])
    hooks = build_webhooks_section(types, schemas)
    return {**base, **servers, "components": {**base["components"], "schemas": schemas}, "webhooks": hooks}


@cache
def get_template_engine() -> DjangoTemplates:
    """Return a separate template engine, because the project may have none or use only Jinja2."""
    folder = Path(__file__).parents[2] / "templates"
    return DjangoTemplates({"NAME": "webhooks_app", "DIRS": [folder], "APP_DIRS": False, "OPTIONS": {}})


class Reference:
    """Convert the OpenAPI document to template context, resolving references and flattening objects."""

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
