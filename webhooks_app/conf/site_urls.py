"""Build the absolute URLs of the project's pages, for emails, alerts, payloads and portal links."""

from urllib.parse import urlsplit

from django.conf import settings
from django.http import HttpRequest
from django.urls import get_script_prefix
from django.utils.encoding import escape_uri_path

from . import current


def build_site_url(path: str, request: HttpRequest | None = None, *, use_site_path: bool = True) -> str:
    """Return the URL for a path that this thread has reversed.

    The scheme and the host come from SITE_URL, or else from the request. With neither, the result is a path.

    Args:
        use_site_path: If nothing else says where the site is mounted, use the path of SITE_URL. Pass False
            for a link that is usually built during a request, where no script prefix means the root.
    """
    site = urlsplit(current().SITE_URL or (request.build_absolute_uri("/") if request else ""))
    origin = f"{site.scheme}://{site.netloc}" if site.netloc else ""
    if request is not None:
        return origin + path
    return origin + get_missing_prefix(default=get_site_path() if use_site_path else "") + path


def get_site_path() -> str:
    """Return the path of SITE_URL, without a trailing slash."""
    return urlsplit(current().SITE_URL or "").path.rstrip("/")


def get_missing_prefix(*, default: str = "") -> str:
    """Return the path at which the site is mounted, or "" if `reverse()` adds it in this thread.

    Django sets that prefix only in the main thread and during requests, so a worker's threads lack it.
    """
    if get_script_prefix() != "/":
        return ""
    return escape_uri_path((settings.FORCE_SCRIPT_NAME or "").rstrip("/")) or default
