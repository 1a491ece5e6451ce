"""The public OpenAPI document (/v1/openapi.json) and reference page (/v1/docs/).

These URLs need no login, so each process renders their content only once. The *mount path* is the prefix
under which the project includes the API. It is substituted after rendering, because a URL pattern with a
variable can match any number of prefixes.
"""

from functools import cache, lru_cache
from importlib.resources import files
from pathlib import Path
from typing import Any, Final

from django.http import HttpResponse, HttpResponseNotModified
from django.template.backends.django import DjangoTemplates
from django.utils.encoding import escape_uri_path
from rest_framework.request import Request

from ...destinations.published_types import publish_event_types
from ...event_types import list_active_types
from ...event_types.published import PublishedType
from ...pages.event_schemas import build_webhooks_section
from ..reference import add_reference_content
from ..renderers import ApiRenderer, digest, is_unchanged
from ..schema import document
from .base import BaseView

# Replaced with the API's mount path after rendering.
_MOUNT_PATH_PLACEHOLDER: Final = "/PLACE-OF-THE-API"
_OPENAPI_PATH: Final = "/v1/openapi.json"
_PACKAGE_DIRECTORY: Final = Path(__file__).parents[2]
# The policy allows inline styles and blob workers, because Redoc inserts its styles into the page and runs
# its search in a web worker.
_CONTENT_SECURITY_POLICY: Final = (
    "default-src 'self'; style-src 'unsafe-inline'; img-src data:; worker-src blob:; base-uri 'none'"
)
_REDOC_BUNDLE: Final = "static/drf_spectacular_sidecar/redoc/bundles/redoc.standalone.js"
_REDOC_LOGO_URL: Final = b"https://cdn.redoc.ly/redoc/logo-mini.svg"

EventTypes = tuple[PublishedType, ...]


# Cache the hashes, because hashing a large document would cost more than the rest of the request.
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
            _render_mounted_openapi(
                publish_event_types(list_active_types(), self.language),
                _get_mount_path(request, _OPENAPI_PATH),
            ),
            "application/json",
        )


class Docs(PublicView):
    """The API reference in Redoc. It loads no external resources, so it works offline."""

    def get(self, request: Request) -> HttpResponse:
        """Return the page."""
        self.headers["Content-Security-Policy"] = _CONTENT_SECURITY_POLICY
        return self.respond(_render_page(), "text/html; charset=utf-8")


class DocsScript(PublicView):
    """Redoc's JavaScript. A view serves it, so that projects need no extra entry in INSTALLED_APPS."""

    def get(self, request: Request) -> HttpResponse:
        """Return the script."""
        return self.respond(_build_script(), "text/javascript; charset=utf-8")


def _get_mount_path(request: Request, path: str) -> str:
    return escape_uri_path(request.path).removesuffix(path)


@lru_cache(maxsize=2)
def _render_mounted_openapi(types: EventTypes, mount_path: str) -> bytes:
    return _render_openapi(types, has_mount_path=bool(mount_path)).replace(
        _MOUNT_PATH_PLACEHOLDER.encode(), mount_path.encode()
    )


@lru_cache(maxsize=8)
def _render_openapi(types: EventTypes, *, has_mount_path: bool) -> bytes:
    rendered: bytes = ApiRenderer().render(_document(types, has_mount_path=has_mount_path))
    return rendered


@cache
def _render_page() -> bytes:
    return get_template_engine().get_template("webhooks_app/docs.html").render().encode()


@cache
def _build_script() -> bytes:
    bundle = files("drf_spectacular_sidecar").joinpath(_REDOC_BUNDLE).read_bytes()
    # Redoc loads its logo from a CDN and has no option to prevent that.
    bundle = bundle.replace(_REDOC_LOGO_URL, b"data:,")
    return bundle + b"\n" + (_PACKAGE_DIRECTORY / "static/webhooks_app/docs.js").read_bytes()


def _document(types: EventTypes, *, has_mount_path: bool) -> dict[str, Any]:
    servers = {"servers": [{"url": _MOUNT_PATH_PLACEHOLDER}]} if has_mount_path else {}
    base = add_reference_content(document(), has_event_types=bool(types))
    schemas = dict(base["components"]["schemas"])
    webhooks_section = build_webhooks_section(types, schemas)
    return {
        **base,
        **servers,
        "components": {**base["components"], "schemas": schemas},
        "webhooks": webhooks_section,
    }


@cache
def get_template_engine() -> DjangoTemplates:
    """Return a separate template engine, because the project may have none or use only Jinja2."""
    folders = [_PACKAGE_DIRECTORY / "templates"]
    return DjangoTemplates({"NAME": "webhooks_app", "DIRS": folders, "APP_DIRS": False, "OPTIONS": {}})
