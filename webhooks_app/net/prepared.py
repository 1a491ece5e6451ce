"""Convert the app's `Request` to a prepared request for the `requests` library."""

import requests

from ..core.addresses.ssrf import Target
from .request import Certificates, Request, prepare_headers


class GuardedRequest(requests.PreparedRequest):
    """A prepared request that also holds its validated URL (`target`) and the endpoint's certificates."""

    def __init__(self, target: Target, certificates: Certificates | None) -> None:
        super().__init__()
        self.target, self.certificates = target, certificates
        self.url = target.url


def prepare_request(request: Request, target: Target) -> GuardedRequest:
    """Build the request that `requests` sends to `target`. Raises BadRequestError."""
    headers = prepare_headers(request)
    headers["Content-Length"] = str(len(request.body))
    prepared = GuardedRequest(target, request.certificates)
    prepared.method = request.method
    # No code needs case-insensitive lookups, and a CaseInsensitiveDict adds 10% to a request's CPU time.
    prepared.headers = headers  # type: ignore[assignment]
    prepared.body = request.body
    return prepared
