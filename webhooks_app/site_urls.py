"""Build the absolute URLs of the project's pages, for emails, alerts, payloads and portal links."""

from urllib.parse import urlsplit

from django.conf import settings
from django.http import HttpRequest
from django.urls import get_script_prefix
from django.utils.encoding import escape_uri_path

from . import conf


def build_site_url(path: str, request: HttpRequest | None = None) -> str:
    """Return the URL for a path that this thread has reversed.

    The scheme and the host come from SITE_URL, or else from the request. With neither, the result is a path.
    """
    site = urlsplit(conf.current().SITE_URL or (request.build_absolute_uri("/") if request else ""))
    origin = f"{site.scheme}://{site.netloc}" if site.netloc else ""
    return origin + add_script_prefix(path, request)


def add_script_prefix(path: str, request: HttpRequest | None = None) -> str:
    """Prepend the path at which the site is mounted, unless `reverse()` has done so.

    Django sets that prefix only in the main thread and during requests, so a worker's threads lack it.
    """
    if request is not None or get_script_prefix() != "/":
        return path
    if script_name := (settings.FORCE_SCRIPT_NAME or "").rstrip("/"):
        return escape_uri_path(script_name) + path
    site_path = urlsplit(conf.current().SITE_URL or "").path.rstrip("/")
    is_in_urlconf = path.startswith(f"{site_path}/")
    return path if is_in_urlconf else site_path + path
