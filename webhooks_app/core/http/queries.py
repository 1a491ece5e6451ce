"""Hide the query string of an endpoint's HTTP URL, which often contains a token."""

import html
from dataclasses import replace
from typing import Final
from urllib.parse import quote, unquote

from ..states import AttemptResult

MASK: Final = "********"
# A shorter value can be an ordinary word, so it is hidden in a response only with the whole query string.
MIN_TOKEN_LENGTH: Final = 12


def mask_query(url: str) -> str:
    """Replace an HTTP URL's query string. That of a broker's URL holds only options, and stays."""
    address, _, query = url.partition("?")
    return f"{address}?{MASK}" if query and url.lower().startswith("http") else url


def mask_echoed_query(result: AttemptResult, url: str) -> AttemptResult:
    """Hide the query string of a request's URL in its response. Redirects and error pages repeat it."""
    query = url.partition("?")[2]
    if not query:
        return result
    values = [piece.partition("=")[2] or piece for piece in query.split("&")]
    tokens = [value for value in values if len(value) >= MIN_TOKEN_LENGTH]
    masks = {f"?{form}": f"?{MASK}" for form in (query, html.escape(query))}
    masks |= {form: MASK for token in tokens for form in (token, unquote(token), quote(token, safe=""))}
    headers = result.headers
    body = result.body
    for echo, mask in masks.items():
        headers = tuple((name, value.replace(echo, mask)) for name, value in headers)
        body = body.replace(echo.encode(), mask.encode())
    return replace(result, headers=headers, body=body)
