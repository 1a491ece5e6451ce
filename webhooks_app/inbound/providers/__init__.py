"""Providers, one file each. Add another by writing one and naming it here."""

from collections.abc import Mapping
from typing import Final

from .adyen import ADYEN
from .base import CertificateUnavailable, Incoming, Provider, ProviderEvent, digest_of
from .github import GITHUB
from .mailgun import MAILGUN
from .paypal import PAYPAL
from .postmark import POSTMARK
from .sendgrid import SENDGRID
from .shopify import SHOPIFY
from .slack import SLACK
from .sns import SNS
from .standard import STANDARD
from .stripe import STRIPE
from .twilio import TWILIO

PROVIDERS: Final[Mapping[str, Provider]] = {
    "adyen": ADYEN,
    "github": GITHUB,
    "mailgun": MAILGUN,
    "paypal": PAYPAL,
    "postmark": POSTMARK,
    "resend": STANDARD,
    "sendgrid": SENDGRID,
    "shopify": SHOPIFY,
    "slack": SLACK,
    "sns": SNS,
    "standard": STANDARD,
    "stripe": STRIPE,
    "svix": STANDARD,
    "twilio": TWILIO,
}

__all__ = ["PROVIDERS", "CertificateUnavailable", "Incoming", "Provider", "ProviderEvent", "digest_of"]
