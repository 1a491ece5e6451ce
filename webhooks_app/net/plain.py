"""HTTP requests for management commands, without SSRF protection, pooling or redirects."""

from collections.abc import Mapping

import requests
from requests import PreparedRequest, RequestException, Response

__all__ = ["RequestException", "Response", "fetch"]

TIMEOUT_SECONDS = 30.0


def fetch(
    method: str, url: str, headers: Mapping[str, str], body: bytes | None = None, *, token: str = ""
) -> Response:
    """Send a request, with a bearer token if given. Raise RequestException, or ValueError for a bad URL."""
    if not url.lower().startswith(("http://", "https://")):
        raise ValueError(f"{url} is not a valid URL; use a URL such as http://localhost:8000/hooks")

    # Without `auth`, requests would send the credentials in ~/.netrc, even instead of the token.
    def authorize(request: PreparedRequest) -> PreparedRequest:
        if token:
            request.headers["Authorization"] = f"Bearer {token}"
        return request

    return requests.request(
        method,
        url,
        headers=headers,
        data=body,
        auth=authorize,
        allow_redirects=False,
        timeout=TIMEOUT_SECONDS,
    )
