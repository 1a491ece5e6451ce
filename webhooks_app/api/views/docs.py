"""The public OpenAPI document (/v1/openapi.json) and reference page (/v1/docs/), also for customers.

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

from ... import conf
from ...destinations.published_types import publish_event_types
from ...event_types import list_active_types
from ...event_types.published import PublishedType
from ...pages.event_schemas import build_webhooks_section
from ..reference import add_reference_content, select_customer_operations
from ..renderers import ApiRenderer, digest, is_unchanged
from ..schema import document
from .base import BaseView

# Replaced with the API's mount path after rendering.
_MOUNT_PATH_PLACEHOLDER: Final = "/PLACE-OF-THE-API"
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

    for_customers = False

    def get(self, request: Request) -> HttpResponse:
        """Return the document with the API's mount path as its server URL."""
        types = publish_event_types(list_active_types(), self.language)
        mount_path = escape_uri_path(request.path).rpartition("/v1/")[0]
        # Generated clients take their name from the title, so the complete document has a fixed one.
        customer_title = _build_title() if self.for_customers else None
        return self.respond(_render_mounted_openapi(types, mount_path, customer_title), "application/json")


class Docs(PublicView):
    """The API reference in Redoc. It loads no external resources, so it works offline."""

    for_customers = False

    def get(self, request: Request) -> HttpResponse:
        """Return the page."""
        self.headers["Content-Security-Policy"] = _CONTENT_SECURITY_POLICY
        page = _render_page(_build_title(), for_customers=self.for_customers)
        return self.respond(page, "text/html; charset=utf-8")


class DocsScript(PublicView):
    """Redoc's JavaScript. A view serves it, so that projects need no extra entry in INSTALLED_APPS."""

    def get(self, request: Request) -> HttpResponse:
        """Return the script."""
        return self.respond(_build_script(), "text/javascript; charset=utf-8")


def _build_title() -> str:
    return f"{conf.current().PRODUCT_NAME or ''} Webhooks".lstrip()


@lru_cache(maxsize=4)
def _render_mounted_openapi(types: EventTypes, mount_path: str, customer_title: str | None) -> bytes:
    return _render_openapi(types, customer_title, has_mount_path=bool(mount_path)).replace(
        _MOUNT_PATH_PLACEHOLDER.encode(), mount_path.encode()
    )


@lru_cache(maxsize=16)
def _render_openapi(types: EventTypes, customer_title: str | None, *, has_mount_path: bool) -> bytes:
    rendered: bytes = ApiRenderer().render(_document(types, customer_title, has_mount_path=has_mount_path))
    return rendered


@cache
def _render_page(title: str, *, for_customers: bool) -> bytes:
    context = {
        "title": f"{title} API",
        "docs_path": "../" if for_customers else "",
        "document_url": "openapi.json" if for_customers else "../openapi.json",
    }
    return get_template_engine().get_template("webhooks_app/docs.html").render(context).encode()


@cache
def _build_script() -> bytes:
    bundle = files("drf_spectacular_sidecar").joinpath(_REDOC_BUNDLE).read_bytes()
    # Redoc loads its logo from a CDN and has no option to prevent that.
    bundle = bundle.replace(_REDOC_LOGO_URL, b"data:,")
    return bundle + b"\n" + (_PACKAGE_DIRECTORY / "static/webhooks_app/docs.js").read_bytes()


def _document(types: EventTypes, customer_title: str | None, *, has_mount_path: bool) -> dict[str, Any]:
    servers = {"servers": [{"url": _MOUNT_PATH_PLACEHOLDER}]} if has_mount_path else {}
    base = document()
    if customer_title is not None:
        base = {**select_customer_operations(base), "info": {**base["info"], "title": customer_title}}
    base = add_reference_content(base, has_event_types=bool(types))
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
