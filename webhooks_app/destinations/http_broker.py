"""The base class for cloud services that accept batches of events through an HTTP API.

The app's transport sends the requests, so SSRF protection and response limits apply.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from ..conf import current
from ..core.retries.retry import PERMANENT_ERRORS
from ..core.states import AttemptResult
from ..net.request import Request
from ..net.responses import Failure
from ..net.sockets import Budget
from . import https
from .broker import Broker, Place, Record, refused

# This is enough for the largest expected response, which lists the positions of 200 Kinesis records.
MAX_RESPONSE_BYTES: Final = 120_000


class RequestError(Exception):
    """A request has failed as a whole. The arguments are the error and the detail to record."""

    def __init__(self, error: str, detail: str) -> None:
        super().__init__(error)
        self.failure = Failure(error, detail)


class HTTPBroker(Broker):
    """A service that accepts a batch of events in one request."""

    def endpoint(self, place: Place) -> str:
        """Return the URL of the service."""
        scheme = "https" if self.is_encrypted(place) else "http"
        return replace(place.target, scheme=scheme, path="").url

    def failure(self, error: Exception) -> Failure | None:
        """Classify an error that affects the whole request."""
        return error.failure if isinstance(error, RequestError) else None

    def send_or_split(
        self,
        put: Callable[[Sequence[Record]], list[AttemptResult]],
        records: Mapping[int, Record],
        results: dict[int, AttemptResult],
    ) -> None:
        """Send the records with `put`. If a record makes the service reject the request, retry in halves."""
        try:
            batch_results = put(list(records.values()))
        except Exception as error:
            failure = self.failure(error)
            if failure is None or failure.error not in PERMANENT_ERRORS:
                raise
            if len(records) == 1:
                results.update(dict.fromkeys(records, refused(*failure)))
                return
            items = list(records.items())
            middle = len(items) // 2
            for half in (items[:middle], items[middle:]):
                self.send_or_split(put, dict(half), results)
        else:
            # Building the dict first prevents a partial update if the lengths differ.
            results.update(dict(zip(records, batch_results, strict=True)))


def send_request(
    place: Place,
    budget: Budget,
    url: str,
    *,
    headers: Iterable[tuple[str, str]],
    body: bytes,
    method: str = "POST",
) -> AttemptResult:
    """Send a request and return the response, whatever its status. Raises RequestError if there is none."""
    if user_agent := current().user_agent:
        headers = (*headers, ("User-Agent", user_agent))
    result = https.transport().post(
        Request(
            url=url,
            method=method,
            headers=tuple(headers),
            body=body,
            connect_timeout=place.connect_timeout,
            total_timeout=budget.seconds_left(),
            reply_bytes=MAX_RESPONSE_BYTES,
            owner=place.owner,
            certificates=place.certificates,
        )
    )
    budget.peer = result.target_ip
    if result.http_status is None:
        raise RequestError(result.error, result.detail)
    return result
