"""HTTP requests for management commands, without SSRF protection, pooling or redirects."""

from collections.abc import Mapping
from email.message import Message
from http.client import HTTPResponse
from typing import Any, NamedTuple
from urllib.error import HTTPError, URLError
from urllib.request import HTTPRedirectHandler, Request, build_opener

TIMEOUT_SECONDS = 30.0
MAX_BYTES = 10_000_000


class Unreachable(OSError):
    """The server cannot be reached."""


class Response(NamedTuple):
    """An HTTP response with up to MAX_BYTES of its body."""

    status: int
    headers: Message
    body: bytes


class _NoRedirect(HTTPRedirectHandler):
    def redirect_request(self, *_: Any) -> None:
        """Do not follow the redirect."""


def send_request(
    method: str, url: str, headers: Mapping[str, str], body: bytes | None = None
) -> tuple[int, bytes]:
    """Return the status and up to MAX_BYTES of the body. Raises Unreachable, or ValueError for a bad URL."""
    response = fetch(method, url, headers, body)
    return response.status, response.body


def fetch(method: str, url: str, headers: Mapping[str, str], body: bytes | None = None) -> Response:
    """Like `send_request()`, but also return the response headers."""
    if not url.lower().startswith(("http://", "https://")):
        raise ValueError(f"{url} is not a valid URL; use a URL such as http://localhost:8000/hooks")
    request = Request(url, data=body, headers=dict(headers), method=method)  # noqa: S310 - checked above
    try:
        response: HTTPResponse = build_opener(_NoRedirect()).open(request, timeout=TIMEOUT_SECONDS)
    except HTTPError as error:
        with error:
            return Response(error.code, error.headers, error.read(MAX_BYTES))
    except (URLError, OSError) as error:
        raise Unreachable(str(getattr(error, "reason", error))) from None
    with response:
        return Response(response.status, response.headers, response.read(MAX_BYTES))
