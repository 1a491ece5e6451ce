"""The Docker image's WSGI entry point, which also serves static files: `gunicorn project.served`."""

from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from django.apps import apps
from django.conf import settings
from django.utils.http import parse_header_parameters
from whitenoise import WhiteNoise

from project.wsgi import application as django_application

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse, WSGIEnvironment


# Python parses long Content-Type parameters slowly, and legitimate clients do not send them.
MAX_CONTENT_TYPE_LENGTH = 256


def reject_malformed_requests(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    """Reject requests that would make Django raise before any view runs and email a report to ADMINS."""
    fields = environ.get("QUERY_STRING", "").count("&") + 1
    if fields <= settings.DATA_UPLOAD_MAX_NUMBER_FIELDS and _is_valid_content_type(
        environ.get("CONTENT_TYPE", "")
    ):
        return django_application(environ, start_response)
    start_response("400 Bad Request", [("Content-Type", "text/plain"), ("Connection", "close")])
    return [b"The query has too many fields, or the content type is too long or not in UTF-8."]


def _is_valid_content_type(content_type: str) -> bool:
    if len(content_type) > MAX_CONTENT_TYPE_LENGTH:
        return False
    try:
        _, options = parse_header_parameters(content_type)
    except ValueError, LookupError:
        return False
    return options.get("charset", "utf-8").lower() in {"utf-8", "utf8"}


application = WhiteNoise(reject_malformed_requests, max_age=3600)
for app in apps.get_app_configs():
    folder = Path(app.path) / "static"
    if folder.is_dir():
        application.add_files(str(folder), prefix=settings.STATIC_URL)
