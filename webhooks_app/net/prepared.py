"""Conversion of a request for the `requests` transport."""

import requests

from ..core.ssrf import Target
from .request import Certificates, Request, checked_headers


class Prepared(requests.PreparedRequest):
    """A prepared request that remembers its target."""

    def __init__(self, target: Target, certificates: Certificates | None) -> None:
        super().__init__()
        self.target, self.certificates = target, certificates
        self.url = target.url


def prepared(request: Request, target: Target) -> Prepared:
    """Build the request that `requests` sends to `target`. Raises BadRequestError."""
    headers = checked_headers(request)
    headers["Content-Length"] = str(len(request.body))
    result = Prepared(target, request.certificates)
    result.method = request.method
    # Nobody looks names up in another case; a CaseInsensitiveDict costs a tenth of the whole request.
    result.headers = headers  # type: ignore[assignment]
    result.body = request.body
    return result
