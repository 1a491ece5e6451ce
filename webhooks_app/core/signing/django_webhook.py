"""`django-webhook`: the signature headers of the django-webhook package, version 0.0.15."""

import hmac
from collections.abc import Iterator, Sequence

from .base import SignatureScheme, SigningKey, UnsignedRequest

SIGNATURE_HEADER = "Django-Webhook-Signature-v1"


class DjangoWebhook(SignatureScheme):
    """Signs the timestamp and the body. Without a secret, the signature header is empty."""

    name = label = "django-webhook"
    requires_key = False

    def sign(self, request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
        """Yield the headers, with the oldest key's signature first as in django-webhook."""
        content = b"%d:%b" % (request.timestamp, request.body)
        signatures = (hmac.digest(key.secret.encode(), content, "sha256").hex() for key in reversed(keys))
        yield "Django-Webhook-Request-Timestamp", str(request.timestamp)
        yield SIGNATURE_HEADER, ",".join(signatures)
        yield "Django-Webhook-UUID", str(request.endpoint.uuid)
