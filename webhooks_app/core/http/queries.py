"""Hide the query string of an endpoint's HTTP URL, which often contains a token."""

import html
from dataclasses import replace
from typing import Final

from ..states import AttemptResult

MASK: Final = "********"


def mask_query(url: str) -> str:
    """Replace an HTTP URL's query string. That of a broker's URL holds only options, and stays."""
    address, _, query = url.partition("?")
    return f"{address}?{MASK}" if query and url.lower().startswith("http") else url


def mask_echoed_query(result: AttemptResult, url: str) -> AttemptResult:
    """Hide the query string of a request's URL in its response. Redirects and error pages repeat it."""
    query = url.partition("?")[2]
    if not query:
        return result
    headers = result.headers
    body = result.body
    for echo in (f"?{query}", f"?{html.escape(query)}"):
        headers = tuple((name, value.replace(echo, f"?{MASK}")) for name, value in headers)
        body = body.replace(echo.encode(), f"?{MASK}".encode())
    return replace(result, headers=headers, body=body)
