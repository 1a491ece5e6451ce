"""Conversion of a request for the `requests` transport."""

import requests

from ..core.ssrf import Target
from .request import Certificates, Request, prepare_headers


class GuardedRequest(requests.PreparedRequest):
    """A prepared request with its validated target and certificates."""

    def __init__(self, target: Target, certificates: Certificates | None) -> None:
        super().__init__()
        self.target, self.certificates = target, certificates
        self.url = target.url


def prepare_request(request: Request, target: Target) -> GuardedRequest:
    """Build the request that `requests` sends to `target`. Raises BadRequestError."""
    headers = prepare_headers(request)
    headers["Content-Length"] = str(len(request.body))
    result = GuardedRequest(target, request.certificates)
    result.method = request.method
    # No code needs case-insensitive lookups, and a CaseInsensitiveDict adds 10% to a request's CPU time.
    result.headers = headers  # type: ignore[assignment]
    result.body = request.body
    return result
