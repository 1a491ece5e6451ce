"""Amazon SNS, and what comes by it, such as SES. The secret is the ARN of the topic.

Any AWS account can send genuine messages, so those of other topics are refused. The signature is RSA, with a
certificate that the message names.
"""

import json
import re
from typing import Any, Final

from .base import Incoming, Provider, ProviderEvent, is_same

# After `sns.` a region, such as us-gov-west-1: what is at sns.s3.amazonaws.com belongs to a customer.
CERTIFICATE: Final = re.compile(
    r"https://sns\.[a-z]{2}(-[a-z]{1,16}){1,3}-[0-9]{1,2}\.amazonaws\.com(\.cn)?"
    r"/SimpleNotificationService-[0-9a-f]{1,64}\.pem"
)
TOPIC: Final = re.compile(r"arn:aws[a-z-]*:sns:[^:\s]+:[0-9]+:\S+")
NOTIFICATION: Final = ("Message", "MessageId", "Subject", "Timestamp", "TopicArn", "Type")
SUBSCRIPTION: Final = ("Message", "MessageId", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type")
# By type, which is the last of them. Names and values are signed as one text, and a message may hold the
# like: with any other type, strangers could cut the text of their own messages so that it has our topic.
SIGNED: Final = {
    "Notification": NOTIFICATION,
    "SubscriptionConfirmation": SUBSCRIPTION,
    "UnsubscribeConfirmation": SUBSCRIPTION,
}


def _check_secret(secret: str) -> None:
    if not TOPIC.fullmatch(secret):
        raise ValueError("write the ARN of the topic")


def _is_genuine(secret: str, request: Incoming) -> bool:
    from cryptography.hazmat.primitives.hashes import SHA1, SHA256

    from .certificates import verify_rsa

    message: dict[str, Any] = request.data
    url = message["SigningCertURL"]
    if not is_same(secret, message["TopicArn"]) or not CERTIFICATE.fullmatch(url):
        return False
    if not request.is_remembered(message["Timestamp"]):
        return False
    names = [name for name in SIGNED[message["Type"]] if name != "Subject" or message.get(name) is not None]
    content = "".join(f"{name}\n{message[name]}\n" for name in names)
    # Version 1 is what topics have unless somebody chose the newer one.
    algorithm = SHA256() if message["SignatureVersion"] == "2" else SHA1()  # noqa: S303
    return verify_rsa(url, message["Signature"], content.encode(), algorithm)


def _events(request: Incoming) -> list[ProviderEvent]:
    message = request.data
    kind = _kind_of_mail(message["Message"]) if message["Type"] == "Notification" else ""
    return [ProviderEvent(message["MessageId"], kind or message["Type"], request.body)]


def _kind_of_mail(text: str) -> str:
    """Return what SES says has happened, such as `Delivery` or `Bounce.Permanent`; "" for other messages."""
    try:
        told = json.loads(text)
        kind = told.get("eventType") or told["notificationType"]
        return f"{kind}.{told['bounce']['bounceType']}" if kind == "Bounce" else str(kind)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return ""


SNS = Provider(is_genuine=_is_genuine, events=_events, check_secret=_check_secret)
