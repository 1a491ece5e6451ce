"""Run the verification samples in the documentation against real deliveries."""

import base64
import re
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from tests.conformance.consumer import Consumer
from tests.support.actions.builders import OPERATOR
from webhooks_app import endpoints
from webhooks_app.actions.endpoints.register import register_endpoint

HOWTO = Path(__file__).parents[2] / "docs" / "howto"
TEMPLATES = Path(__file__).parents[2] / "webhooks_app" / "templates" / "webhooks_app" / "verification"


def test_first_samples_are_those_of_the_portal():
    """`tests/customers/verification` runs these templates."""
    section = (HOWTO / "receive.md").read_text("utf-8").partition("\n## ")[0]
    shown = [(TEMPLATES / name).read_text("utf-8") for name in ("v1.py.txt", "handlers/django.txt")]
    assert re.findall(r"(?s)```python\n(.*?)```", section) == shown
    linked = {(HOWTO / path).resolve() for path in re.findall(r"\]\((\S+\.txt)\)", section)}
    assert linked == {*TEMPLATES.glob("v1.*"), *TEMPLATES.glob("handlers/*")}
    # A reader copies these files as they are.
    assert [path for path in linked if re.search("{[{%#]", path.read_text("utf-8"))] == []


def test_public_key_samples_are_those_of_the_portal():
    """`tests/customers/verification/test_functions.py` runs these templates."""
    section = (HOWTO / "receive.md").read_text("utf-8").partition("## With a public key")[2]
    assert re.findall(r"```python\n(.*?)```", section, re.DOTALL)[0] == (TEMPLATES / "v2a.py.txt").read_text(
        "utf-8"
    )
    linked = {(HOWTO / path).resolve() for path in re.findall(r"^\[\w+\]: (.+)", section, re.MULTILINE)}
    assert linked == set(TEMPLATES.glob("v2a.*")) - {TEMPLATES / "v2a.py.txt"}


def test_challenge_samples_are_those_of_the_portal():
    """`tests/customers/verification/test_functions.py` runs these templates."""
    page = (HOWTO / "verify-urls.md").read_text("utf-8")
    shown = TEMPLATES / "challenge.py.txt"
    assert re.findall(r"(?s)```python\n(.*?)```", page)[0] == shown.read_text("utf-8")
    linked = {(HOWTO / path).resolve() for path in re.findall(r"^\[\w+\]: (.+)", page, re.MULTILINE)}
    assert linked == set(TEMPLATES.glob("challenge.*")) - {shown}


def test_message_signature_sample_accepts_both_keys(db: None, consumer: Consumer, emit: Callable[..., str]):
    registered = register_endpoint(
        OPERATOR, {"tenant_id": "acme", "url": consumer.url, "events": ["*"], "signing": ["rfc9421"]}
    )
    endpoints.rotate(registered.endpoint)
    emit({})
    scope: dict[str, Any] = {}
    exec(re.findall(r"```python\n(.*?)```", (HOWTO / "receive.md").read_text("utf-8"), re.DOTALL)[-1], scope)
    (sent,), labels = consumer.requests, []
    request = SimpleNamespace(method="POST", url=consumer.url, headers=sent.headers)
    for public in endpoints.public_keys(registered.endpoint):
        key = Ed25519PublicKey.from_public_bytes(base64.b64decode(public.removeprefix("whpk_")))
        resolver = SimpleNamespace(resolve_public_key=lambda key_id, key=key: key)
        labels += [result.label for result in scope["verify"](request, sent.body, resolver)]
        with pytest.raises(scope["InvalidSignature"]):
            scope["verify"](request, sent.body + b" ", resolver)
    assert labels == ["webhook", "webhook-2"]
