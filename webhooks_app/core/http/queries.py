"""Hide the query string of an endpoint's HTTP URL, which often contains a token."""

import html
from dataclasses import replace
from typing import Final
from urllib.parse import quote, unquote

from ..secrets.echoes import contains_form, list_forms
from ..states import AttemptResult
from ..text.charsets import convert_to_utf8
from ..text.untrusted import REDACTED_RESPONSE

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
    result = replace(result, headers=headers, body=body)
    escapable_tokens = [token.encode() for token in tokens if quote(token, safe="") != token]
    return _redact_escaped_tokens(result, list_forms(escapable_tokens)) if escapable_tokens else result


def _redact_escaped_tokens(result: AttemptResult, forms: frozenset[bytes]) -> AttemptResult:
    """Replace each header value and body in which the receiver has escaped a token in its own way."""
    headers = tuple(
        (name, REDACTED_RESPONSE if contains_form(value.encode(), forms) else value)
        for name, value in result.headers
    )
    if any(contains_form(body, forms) for body in {result.body, convert_to_utf8(result.body, headers)}):
        placeholder = REDACTED_RESPONSE.encode()
        return replace(
            result, headers=headers, body=placeholder, body_complete=False, withheld_body=result.body
        )
    return replace(result, headers=headers)
