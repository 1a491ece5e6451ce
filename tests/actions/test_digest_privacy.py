"""No digest in the database can confirm a guess of an erased or encrypted value."""

import base64
import hashlib
import json
from collections.abc import Callable, Iterable
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, URL
from tests.support.actions.jobs import finished
from tests.support.api.client import ROOT, Api
from tests.support.pipeline.receiver import Receiver, headers_of
from tests.support.stored_data import tables
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.prune import prune
from webhooks_app.core.signing import SigningKey, UnsignedRequest, sign_request
from webhooks_app.core.signing.keys import parse_key
from webhooks_app.destinations import https
from webhooks_app.models import Attempt, Endpoint, Event, IdempotencyRecord, OutboxEntry
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

GUESSES = [f"+49 151 234567{n:02}" for n in range(100)]
RIGHT = GUESSES[42]
KEY = {"HTTP_IDEMPOTENCY_KEY": "k"}
Texts = Callable[[str], Iterable[bytes]]


@pytest.fixture
def receiver(monkeypatch: pytest.MonkeyPatch) -> Receiver:
    scripted = Receiver()
    monkeypatch.setattr(https, "transport", lambda: scripted)
    return scripted


@pytest.fixture
def api() -> Api:
    new_key = create_api_key(
        OPERATOR, scope="tenant", scope_id="acme", permissions=["events:write", "webhooks:manage"]
    )
    return Api(new_key.key)


def guessed(texts: Texts) -> set[str]:
    """Return the guesses whose digest is in the database, in any common encoding, even truncated."""
    dump = b"\n".join(tables(without={"auth_permission"}).values())
    return {
        guess for guess in GUESSES if any(form in dump for text in texts(guess) for form in digests(text))
    }


def digests(text: bytes) -> Iterable[bytes]:
    for name in ("sha256", "sha1", "md5", "sha512"):
        # Half of a digest is enough to confirm a guess.
        raw = hashlib.new(name, text).digest()[:15]
        yield from (raw, raw.hex().encode(), base64.b64encode(raw), base64.urlsafe_b64encode(raw))


def legacy_hash_input(path: str, body: object) -> bytes:
    """Return the input that version 0.1.0 hashed for a request with an Idempotency-Key."""
    return json.dumps(["POST", ROOT + path, "", body], sort_keys=True, separators=(",", ":")).encode()


@pytest.mark.slow
@pytest.mark.parametrize("way", ["erase", "prune"])
def test_removed_payload_cannot_be_guessed(way: str, api: Api, receiver: Receiver):
    secret = api.post("/webhooks", {"url": URL, "events": ["*"]}).json()["secret"]
    event = {"type": "order.paid", "data": {"phone": RIGHT}, "identity_id": "ann"}
    api.post("/events", event, **KEY)
    endpoint = Endpoint.objects.get()
    inline.fan_out(), inline.deliver([endpoint.pk])
    (request,) = receiver.requests
    stamp = headers_of(request)

    def texts(guess: str) -> Iterable[bytes]:
        """Return the forms of a guess: the value, the data, the body and the request."""
        data = {"phone": guess}
        yield from (
            guess.encode(),
            json.dumps(data).encode(),
            json.dumps(data, separators=(",", ":")).encode(),
        )
        yield request.body.replace(RIGHT.encode(), guess.encode())
        yield legacy_hash_input("/events", {**event, "data": data})

    def signed() -> set[str]:
        """The receiver's owner knows the secret and can sign guesses."""
        dump = b"\n".join(tables().values())
        when, keys = int(stamp["webhook-timestamp"]), [SigningKey(("v1",), parse_key(secret))]
        bodies = {guess: request.body.replace(RIGHT.encode(), guess.encode()) for guess in GUESSES}
        marks = {
            guess: sign_request(UnsignedRequest(stamp["webhook-id"], when, body), keys)[0][1]
            for guess, body in bodies.items()
        }
        return {guess for guess, mark in marks.items() if mark.encode() in dump}

    assert guessed(texts) == signed() == {RIGHT}, "a digest beside the body tells nothing more"
    Attempt.objects.update(reply_body=request.body, reply_headers=[["X-You-Sent", RIGHT]])
    if way == "erase":
        finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    else:
        Event.objects.update(occurred_at=timezone.now() - timedelta(days=31))
        prune()
    assert not OutboxEntry.objects.exists()
    assert Attempt.objects.exists()
    assert guessed(texts) == signed() == set()
    if way == "prune":  # Responses outlive the payload, and an erasure must still find them.
        finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    assert not any(RIGHT.encode() in rows for rows in tables().values()), "a receiver had sent it back"


def test_encrypted_value_cannot_be_guessed_from_the_request_fingerprint(api: Api):
    def create(value: str) -> object:
        return {"url": URL, "events": ["*"], "headers": [{"name": "X-Key", "value": value, "secret": True}]}

    assert api.post("/webhooks", create(RIGHT), **KEY).status_code == 201
    assert IdempotencyRecord.objects.exists()
    assert guessed(lambda guess: [guess.encode(), legacy_hash_input("/webhooks", create(guess))]) == set()
