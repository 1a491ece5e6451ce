"""A read-only client for Svix's API.

Svix's official library is not used, because it does not retry rate-limited requests.
"""

import json
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from http import HTTPStatus
from time import sleep
from typing import Any, Final
from urllib.parse import urlencode

from ..core.retries.retry import parse_retry_after
from ..net.plain import RequestException, Response, fetch
from .records import SourceError

PAGE_SIZE: Final = 250
RETRY_DELAYS_SECONDS: Final = (1, 2, 4, 8, 16, 32, 60)
MAX_RETRY_AFTER_SECONDS: Final = 900
_REGIONS: Final = ("au", "ca", "eu", "in", "us")
_HEADERS: Final = {"Accept": "application/json", "User-Agent": "django-webhooks-app"}


class RequestRejected(SourceError):
    """Svix accepted the API key, but responded with a status that a retry would not change."""

    def __init__(self, path: str, status: int) -> None:
        super().__init__(f"Svix responded with {status} to GET {path}. Check SVIX_AUTH_TOKEN and --svix-url.")
        self.status = status


def get_cloud_url(token: str) -> str:
    """Return the API URL for the region at the end of the token."""
    region = token.rpartition(".")[2]
    return f"https://api.{region}.svix.com" if region in _REGIONS else "https://api.svix.com"


class SvixClient:
    """Sends one request at a time, and calls `notify` with a message before it waits to retry."""

    def __init__(self, url: str, token: str, notify: Callable[[str], None]) -> None:
        if not re.fullmatch(r"[!-~]+", token):
            raise SourceError("Set the environment variable SVIX_AUTH_TOKEN to your Svix API key.")
        if not re.fullmatch(r"https?://([\w.-]+|\[[\da-fA-F:]+\])(:\d{1,5})?(/[\w./~%-]*)?", url, re.ASCII):
            raise SourceError("--svix-url must be a URL such as https://svix.example.com.")
        self._url = url.rstrip("/").removesuffix("/api/v1") + "/api/v1"
        self._token = token
        self._notify = notify

    def get(self, path: str, **required_types: type) -> dict[str, Any]:
        """Return the JSON object at `path`.

        Each keyword argument names a field that the object must have, and gives that field's type. Raise
        SourceError if the request fails or a field is missing or has another type.
        """
        response = self._send(path)
        if response.status_code == HTTPStatus.UNAUTHORIZED:
            raise SourceError("Svix rejected the API key. Check SVIX_AUTH_TOKEN and --svix-url.")
        if response.status_code != HTTPStatus.OK:
            raise RequestRejected(path, response.status_code)
        try:
            document = json.loads(response.content)
        except ValueError:
            document = None
        return _check_object(path, document, **required_types)

    def paginate(self, path: str) -> Iterator[dict[str, Any]]:
        """Yield the objects on all pages, oldest first, so that new objects are not missed."""
        query, seen_iterators = {"limit": PAGE_SIZE, "order": "ascending"}, set()
        while True:
            page = self.get(f"{path}?{urlencode(query)}", data=list, done=bool)
            yield from (_check_object(path, item, id=str) for item in page["data"])
            if page["done"]:
                return
            # Svix calls its pagination cursor an iterator.
            query["iterator"] = _check_object(path, page, iterator=str)["iterator"]
            if query["iterator"] in seen_iterators:
                raise SourceError(f"Svix returned the same page of {path} twice.")
            seen_iterators.add(query["iterator"])

    def _send(self, path: str) -> Response:
        delays = iter(RETRY_DELAYS_SECONDS)
        while True:
            try:
                response = fetch("GET", self._url + path, _HEADERS, token=self._token)
            except (RequestException, ValueError) as error:
                problem = f"Svix could not be reached ({error})"
                retry_after = 0.0
            else:
                if response.status_code != HTTPStatus.TOO_MANY_REQUESTS and response.status_code < 500:
                    return response
                problem = f"Svix responded with {response.status_code}"
                retry_after = parse_retry_after(response.headers.get("Retry-After"), datetime.now(UTC)) or 0.0
            backoff = next(delays, None)
            if backoff is None or retry_after > MAX_RETRY_AFTER_SECONDS:
                raise SourceError(f"{problem}. Run the command again later to continue.")
            delay = max(backoff, retry_after)
            self._notify(f"{problem}. Retrying in {delay:.0f} s.")
            sleep(delay)


def _check_object(path: str, value: object, **required_types: type) -> dict[str, Any]:
    if isinstance(value, dict) and all(
        isinstance(value.get(name), expected_type) for name, expected_type in required_types.items()
    ):
        return value
    raise SourceError(f"The response to GET {path} does not match Svix's API. Check --svix-url.")
