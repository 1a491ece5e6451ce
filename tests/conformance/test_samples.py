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
LANGUAGES = {"python": "py", "js": "js", "ruby": "rb", "php": "php", "go": "go", "java": "java"}


def sample(language: str, page: str = "receive.md") -> str:
    """Return the public-key sample for a language."""
    text = (HOWTO / page).read_text("utf-8").partition("## With a public key")[2]
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)[0]


@pytest.mark.parametrize(("language", "extension"), LANGUAGES.items())
def test_public_key_samples_are_those_of_the_portal(language: str, extension: str):
    """`tests/portal/test_verification_samples.py` runs these templates."""
    page = "receive.md" if extension in ("py", "js") else "languages.md"
    assert sample(language, page) == (TEMPLATES / f"v1a.{extension}.txt").read_text("utf-8")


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
