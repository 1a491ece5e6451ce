"""Sign requests as providers do, and handle the stored events."""

import base64
import hmac
from datetime import UTC, datetime

import standardwebhooks
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from webhooks_app.inbound import InboundWebhook, webhook_handler
from webhooks_app.inbound.processing import process_due

SECRET = "whsec_" + "QUJD" * 8
SENDGRID_KEY = ec.generate_private_key(ec.SECP256R1())


def secret_of(provider: str, tenant: str | None) -> str:
    public = SENDGRID_KEY.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return {"adyen": SECRET.encode().hex(), "sendgrid": base64.b64encode(public).decode()}.get(
        provider, SECRET
    )


def handled(provider: str, *types: str) -> list[InboundWebhook]:
    seen: list[InboundWebhook] = []
    webhook_handler(provider, *types)(seen.append)
    process_due()
    return seen


def sign(text: str) -> bytes:
    return hmac.digest(SECRET.encode(), text.encode(), "sha256")


def headers_of(provider: str, event_id: str, body: str) -> dict[str, str]:
    if provider == "github":
        return {"x-github-delivery": event_id, "x-hub-signature-256": f"sha256={sign(body).hex()}"}
    if provider == "shopify":
        return {
            "x-shopify-webhook-id": event_id,
            "x-shopify-hmac-sha256": base64.b64encode(sign(body)).decode(),
        }
    now, prefix = datetime.now(UTC), "svix" if provider == "svix" else "webhook"
    return {
        f"{prefix}-id": event_id,
        f"{prefix}-timestamp": str(int(now.timestamp())),
        f"{prefix}-signature": standardwebhooks.Webhook(SECRET).sign(event_id, now, body),
    }
