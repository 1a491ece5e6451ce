"""Build the request that the methods of an `InboundProvider` get."""

import time
from collections.abc import Mapping
from urllib.parse import parse_qsl, urlsplit

from django.utils.datastructures import CaseInsensitiveMapping

from ..core.providers import ProviderRequest


def build_provider_request(
    body: bytes | str = b"",
    headers: Mapping[str, str] | None = None,
    *,
    method: str = "POST",
    url: str = "https://testserver/",
    tenant: str | None = None,
    now: float | None = None,
) -> ProviderRequest:
    """Return a request for a test of a provider class. `now` is a Unix time, by default the current one."""
    return ProviderRequest(
        method=method,
        body=body.encode() if isinstance(body, str) else body,
        headers=CaseInsensitiveMapping(headers or {}),
        query=dict(parse_qsl(urlsplit(url).query, keep_blank_values=True)),
        urls=(url,),
        tenant=tenant,
        now=time.time() if now is None else now,
    )
