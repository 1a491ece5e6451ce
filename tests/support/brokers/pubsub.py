"""Key files of service accounts, and a mock of Pub/Sub that enforces Google's documented rules."""

import json
from base64 import b64decode
from collections import defaultdict
from functools import cache
from urllib.parse import unquote

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from google.auth import jwt

from tests.support.brokers.conformance import Found
from tests.support.net.receiver import Receiver, Reply

TOPIC_URL = "pubsub://pubsub.googleapis.com/projects/shop-123/topics/orders"
EMAIL = "webhooks@shop-123.iam.gserviceaccount.com"
KEY_ID = "0123456789abcdef0123456789abcdef01234567"


@cache
def make_key(name="current", bits=2048):
    return rsa.generate_private_key(65537, bits)


def to_pem(key):
    encoding = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return key.private_bytes(*encoding).decode()


def make_key_file(**changes):
    """Return a file with the fields and the layout that Google's console downloads."""
    fields = {
        "type": "service_account",
        "project_id": "shop-123",
        "private_key_id": KEY_ID,
        "private_key": to_pem(make_key()),
        "client_email": EMAIL,
        "client_id": "100000000000000000001",
        "auth_uri": "https://accounts.google.com/o/oauth2/auth",
        "token_uri": "https://oauth2.googleapis.com/token",
        "auth_provider_x509_cert_url": "https://www.googleapis.com/oauth2/v1/certs",
        "client_x509_cert_url": f"https://www.googleapis.com/robot/v1/metadata/x509/{EMAIL}",
        "universe_domain": "googleapis.com",
        **changes,
    }
    return json.dumps({name: value for name, value in fields.items() if value is not None}, indent=2) + "\n"


def verify_token(token):
    """Return a token's claims. Raises ValueError unless google-auth accepts it for Pub/Sub."""
    public_key = make_key().public_key()
    pem = public_key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    return jwt.decode(token, {KEY_ID: pem}, audience="https://pubsub.googleapis.com/")


def reject(status, name, message=""):
    """Return an error response of Google's APIs."""
    error = {"code": status, "message": message, "status": name}
    return Reply(status, body=json.dumps({"error": error}).encode())


def to_found(data, attributes, ordering_key):
    event_attributes = {name[3:]: value for name, value in attributes.items() if name.startswith("ce-")}
    return Found(data, attributes["content-type"], event_attributes, dict(attributes), ordering_key)


def find_violation(messages):
    """Return the documented rule that a request's messages break, if any."""
    if not 1 <= len(messages) <= 1_000:
        return "A request has 1 to 1,000 messages."
    keys = {message.get("orderingKey", "") for message in messages}
    if len(keys) > 1 or len(keys.pop().encode()) > 1_024:
        return "A request has one ordering key of at most 1 KB."
    for message in messages:
        if len(message["attributes"]) > 100:
            return "A message has at most 100 attributes."
        for name, value in message["attributes"].items():
            if name.lower().startswith("goog") or len(name.encode()) > 256 or len(value.encode()) > 1_024:
                return f"The attribute {name} is reserved or too long."
    return None


class MockPubSub(Receiver):
    """The project `shop-123`, in which the account may publish to every topic but `forbidden`.

    Only the topic `missing` does not exist.
    """

    def __init__(self):
        super().__init__(self.publish)
        self.topics = defaultdict(list)

    def topic_url(self, name):
        return f"pubsub+http://localhost:{self.port}/projects/shop-123/topics/{name}"

    def publish(self, post):
        try:
            claims = verify_token(post.headers.get("authorization", "").removeprefix("Bearer "))
        except ValueError:
            return reject(401, "UNAUTHENTICATED")
        topic = unquote(post.path).removeprefix("/v1/projects/shop-123/topics/").removesuffix(":publish")
        if topic == "missing" or "/" in topic:
            return reject(404, "NOT_FOUND")
        if topic == "forbidden" or claims["sub"] != EMAIL:
            return reject(403, "PERMISSION_DENIED")
        if len(post.body) > 10_000_000:
            return reject(400, "INVALID_ARGUMENT", "Request payload size exceeds the limit: 10000000 bytes.")
        messages = json.loads(post.body)["messages"]
        if violation := find_violation(messages):
            return reject(400, "INVALID_ARGUMENT", violation)
        ids = [str(len(self.topics[topic]) + number) for number in range(len(messages))]
        self.topics[topic] += [
            to_found(b64decode(message["data"]), message["attributes"], message.get("orderingKey", ""))
            for message in messages
        ]
        return Reply(body=json.dumps({"messageIds": ids}).encode())
