"""HTTP requests for management commands, without SSRF protection, pooling or redirects."""

from collections.abc import Mapping
from http.client import HTTPResponse
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.request import HTTPRedirectHandler, Request, build_opener

TIMEOUT_SECONDS = 30.0
MAX_BYTES = 10_000_000


class Unreachable(OSError):
    """The server cannot be reached."""


class _NoRedirect(HTTPRedirectHandler):
    def redirect_request(self, *_: Any) -> None:
        """Do not follow the redirect."""


def send_request(
    method: str, url: str, headers: Mapping[str, str], body: bytes | None = None
) -> tuple[int, bytes]:
    """Return the status and up to MAX_BYTES of the body. Raises Unreachable, or ValueError for a bad URL."""
    if not url.lower().startswith(("http://", "https://")):
        raise ValueError(f"{url} is not a valid URL; use a URL such as http://localhost:8000/hooks")
    request = Request(url, data=body, headers=dict(headers), method=method)  # noqa: S310 - checked above
    try:
        response: HTTPResponse = build_opener(_NoRedirect()).open(request, timeout=TIMEOUT_SECONDS)
    except HTTPError as error:
        with error:
            return error.code, error.read(MAX_BYTES)
    except (URLError, OSError) as error:
        raise Unreachable(str(getattr(error, "reason", error))) from None
    with response:
        return response.status, response.read(MAX_BYTES)
