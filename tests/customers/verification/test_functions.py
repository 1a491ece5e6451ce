"""The functions from the page accept delivered requests, and reject all others in one way."""

import base64
import hmac
import json
import time
from typing import NamedTuple

import pytest
from django.db import transaction

from tests.portal.editing import Editor, create, portal, receiver, sent_headers
from tests.support.net.receiver import Receiver
from tests.support.pages.stacks import read_stacks
from webhooks_app import emit, endpoints
from webhooks_app.core.proofs.standard_keys import EndpointKey, SharedKey
from webhooks_app.core.signing import SCHEMES
from webhooks_app.models import Endpoint
from webhooks_app.pipeline.work import Lease
from webhooks_app.worker import inline

from .cases import OFFERED_SCHEMES, read_key
from .programs import BATCH_PROGRAMS, CHALLENGE_PROGRAMS, VERIFYING_PROGRAMS, run_program

__all__ = ["portal", "receiver"]

pytestmark = pytest.mark.once

# The scheme `svix` has the functions of `v1`, so one language is enough.
CELLS = [
    (framework, scheme)
    for framework in VERIFYING_PROGRAMS
    for scheme in OFFERED_SCHEMES[framework]
    if scheme != "svix" or framework == "Django"
]
SIGNATURE_HEADERS = {
    **dict.fromkeys(("v1", "v1a", "v2a", "svix"), ("webhook-signature", "webhook-timestamp")),
    **dict.fromkeys(("rfc9421", "rfc9421-es256"), ("signature", "signature-input")),
    "sha256": ("x-shop-signature",),
    "django-webhook": ("django-webhook-signature-v1", "django-webhook-request-timestamp"),
}
PUBLIC_KEY_SCHEMES = ("v1a", "v2a", "rfc9421", "rfc9421-es256")
# The second is also valid base64.
PLAIN_TEXTS = ("a plain secret, ü $1 #{x}", "abcdEFGH" * 4)
# Two envelopes, and CloudEvents that differ in only their source or their ID.
BATCH = [
    {"id": "a"},
    {"id": "b"},
    {"source": "/orders", "id": "1001"},
    {"source": "/invoices", "id": "1001"},
    {"source": "/orders", "id": "1002"},
    {"source": "/orders1", "id": "001"},
]


class Case(NamedTuple):
    body: bytes
    headers: dict[str, str]
    secret: str

    def encode(self):
        parts = [
            self.body,
            self.secret.encode(),
            *(part.encode() for pair in self.headers.items() for part in pair),
        ]
        return "|".join(base64.b64encode(part).decode() for part in parts)


def deliver(receiver, secret):
    with transaction.atomic():
        emit("order.paid", tenant="acme", data={"name": "Jürgen 😊"})
    inline.run()
    post = receiver.at("acme")[-1]
    return Case(post.body, post.headers, secret)


def damage(valid, scheme):
    """Yield the name and the request of each way to spoil the signature or its timestamp."""
    for name in SIGNATURE_HEADERS[scheme]:
        value = valid.headers[name]
        yield f"no {name}", valid._replace(headers={k: v for k, v in valid.headers.items() if k != name})
        shortened = (value[:-5], value[:-8], value[:8] + "!" + value[8:20], value[:4], value[:3], value[:2])
        for text in (
            *shortened,
            "",
            " ",
            ",",
            "v1,ü",
            "v1a,ü",
            "v2a,ü",
            "v1,a,b",
            "nan",
            "9" * 400,
            str(-(2**63)),
        ):
            yield f"{name}: {text[:60]}", valid._replace(headers={**valid.headers, name: text})


def sign_with_empty_key(valid):
    """Return the request that a server without a secret would accept if it did not check for that."""
    now = str(int(time.time()))
    standard = hmac.digest(b"", f"id.{now}.".encode() + valid.body, "sha256")
    headers = {
        "webhook-id": "id",
        "webhook-timestamp": now,
        "webhook-signature": "v1," + base64.b64encode(standard).decode(),
        "x-shop-signature": "sha256=" + hmac.digest(b"", valid.body, "sha256").hex(),
        "django-webhook-request-timestamp": now,
        "django-webhook-signature-v1": hmac.digest(b"", f"{now}:".encode() + valid.body, "sha256").hex(),
    }
    return Case(valid.body, headers, "")


def deliver_with_wrong_clock(receiver, secret, minutes):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Lease, "seconds", lambda *_: time.time() + 60 * minutes)
        return deliver(receiver, secret)


def test_every_scheme_has_a_function():
    assert set(OFFERED_SCHEMES["Django"]) == set(SCHEMES)


@pytest.mark.parametrize(("framework", "scheme"), CELLS)
def test_function(portal, receiver, configure, tmp_path, framework, scheme):
    configure(SHA256_HEADER="X-Shop-Signature", PORTAL_SCHEMES=[scheme])
    portal.add(url=receiver.url("acme"))
    endpoint = Endpoint.objects.get()
    path = f"/portal/{endpoint.public_id}/secret/"
    page = portal.client.post(path, {"overlap": "0", "signing": scheme}).text
    key = read_key(page)
    valid = deliver(receiver, key)
    accepted = {"valid": valid}
    rejected = {"altered": valid._replace(body=valid.body + b" "), **dict(damage(valid, scheme))}
    rejected["no headers"] = valid._replace(headers={})
    if scheme not in PUBLIC_KEY_SCHEMES:
        rejected["empty secret"] = sign_with_empty_key(valid)
    for minutes in (-7, -2, 2, 7):
        is_timely = abs(minutes) < 5 or scheme == "sha256"  # That scheme has no timestamp.
        group = accepted if is_timely else rejected
        group[f"{minutes} minutes"] = deliver_with_wrong_clock(receiver, key, minutes)
    new_key = read_key(portal.client.post(path, {"overlap": "24"}).text)
    accepted["old key"] = deliver(receiver, key)
    accepted["new key"] = deliver(receiver, new_key)
    rejected["wrong key"] = valid._replace(secret=new_key)
    for length in (11, 12, 13, 14):
        rejected[f"{length} characters of the key"] = valid._replace(secret=key[:length])
    for text in () if scheme in PUBLIC_KEY_SCHEMES else PLAIN_TEXTS:
        endpoints.rotate(endpoint, secret=text, signing=sorted({scheme, "sha256"}), overlap_hours=0)
        accepted[text] = deliver(receiver, text)

    blocks = read_stacks(page)[framework]
    has_install = blocks[0][0] == "Install"
    file, code = blocks[has_install]
    assert has_install != ("needs only the standard library" in code)
    cases = accepted | rejected
    files = {file: code, "input": "\n".join(case.encode() for case in cases.values())}
    program = VERIFYING_PROGRAMS[framework]
    variables = {"WEBHOOK_URL": receiver.url("acme"), "WEBHOOK_ENDPOINT_ID": endpoint.public_id}
    verdicts = run_program(tmp_path, program, files, **variables)
    assert dict(zip(cases, verdicts, strict=True)) == {name: str(name in accepted).lower() for name in cases}


@pytest.mark.parametrize("framework", CHALLENGE_PROGRAMS)
def test_challenge_function(portal, configure, tmp_path, framework):
    """`tests/conformance/test_standard_challenge.py` shows that the sender accepts these responses."""
    create()
    assert "hallenge" not in portal.client.get("/portal/security/").text
    configure(URL_PROOF="standard")
    file, code = read_stacks(portal.client.get("/portal/security/").text)[framework][-1]
    raw = bytes(range(200, 232))
    encoded = base64.b64encode(raw).decode()
    keys = {
        f"whsec_{encoded}": SharedKey(raw),
        f"whpk_{encoded}": EndpointKey(raw, "ep_1"),
        **{text: SharedKey(text.encode()) for text in PLAIN_TEXTS},
    }
    files = {file: code, "input": "\n".join(keys)}
    variables = {"CHALLENGE": encoded, "WEBHOOK_ENDPOINT_ID": "ep_1"}
    responses = run_program(tmp_path, CHALLENGE_PROGRAMS[framework], files, **variables)
    assert responses == [key.respond(encoded) for key in keys.values()]


@pytest.mark.parametrize("framework", BATCH_PROGRAMS)
def test_batch_samples_handle_each_event_once(portal, tmp_path, framework):
    create(batch={"max_events": 100})
    _, code = read_stacks(portal.client.get("/portal/security/").text)[framework][-1]
    events = BATCH * 2
    body = json.dumps([{**event, "type": "order.paid", "data": {"n": 1}} for event in events])
    maps = [f"Map.of({json.dumps(event, separators=(',', ',')).strip('{}')})" for event in events]
    name, source = BATCH_PROGRAMS[framework]
    source = source.replace("MAPS", ", ".join(maps)).replace("SAMPLE", code)
    files = {"input": body, "Batches.java": code, "Batches.cs": code}
    assert run_program(tmp_path, (name, source), files) == [event["id"] for event in BATCH]


def test_scheme_changes_without_revealing_the_current_secret(portal: Editor, receiver: Receiver) -> None:
    secret = "whsec_" + "abcd" * 8
    portal.add(url=receiver.url("acme"), secret=secret)
    path = f"/portal/{Endpoint.objects.get().public_id}/secret/"
    page = portal.client.post(path, {"overlap": "0", "signing": "sha256", "keep_secret": "on"}).text
    assert secret not in page
    signature = sent_headers(receiver)["x-hub-signature-256"]
    assert signature == "sha256=" + hmac.digest(secret.encode(), receiver.at("acme")[-1].body, "sha256").hex()
