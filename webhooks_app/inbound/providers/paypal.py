"""PayPal: RSA, with a certificate that a header names. The secret is the id of the webhook in its dashboard.

Of the body the signature covers a checksum alone, which is no digest: ask PayPal's API before money depends
on it.
"""

import re
import zlib
from typing import Final

from .base import Incoming, Provider, ProviderEvent, make_event, parse_leniently, text_at

CERTIFICATE: Final = re.compile(
    r"https://api(\.sandbox)?\.paypal\.com/v1/notifications/certs/[A-Za-z0-9-]{1,100}"
)
ID, TIME = "paypal-transmission-id", "paypal-transmission-time"
SIGNATURE, URL = "paypal-transmission-sig", "paypal-cert-url"


def _is_genuine(secret: str, request: Incoming) -> bool:
    from cryptography.hazmat.primitives.hashes import SHA256

    from .certificates import verify_rsa

    url = request.headers[URL]
    if not CERTIFICATE.fullmatch(url) or not request.is_remembered(request.headers[TIME]):
        return False
    checksum = str(zlib.crc32(request.body))
    content = "|".join((request.headers[ID], request.headers[TIME], secret, checksum))
    return verify_rsa(url, request.headers[SIGNATURE], content.encode(), SHA256())


def _events(request: Incoming) -> list[ProviderEvent]:
    data = parse_leniently(request.body)
    return [make_event(text_at(data, "id"), text_at(data, "event_type"), request.body)]


PAYPAL = Provider(is_genuine=_is_genuine, events=_events, headers=(ID, TIME, SIGNATURE, URL))
