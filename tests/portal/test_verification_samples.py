"""The code that the portal shows with a new key verifies the requests that are then sent."""

import hmac
import json
import re
import shutil
import subprocess
from html import unescape
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from requests.structures import CaseInsensitiveDict
from standardwebhooks import WebhookVerificationError

from tests.e2e.receiver import Receiver
from tests.portal.test_endpoint_form import Editor, configure, portal, receiver, sent_headers
from webhooks_app.core.signing import SCHEMES
from webhooks_app.models import Endpoint

__all__ = ["portal", "receiver"]

NODE = Path(__file__).parents[1] / "node"


def rotate_and_send(portal: Editor, receiver: Receiver, scheme: str) -> tuple[list[str], SimpleNamespace]:
    """Return the key and the samples on the page, and a request that is signed with the key."""
    portal.add(url=receiver.url("acme"))
    path = f"/portal/{Endpoint.objects.get().public_id}/secret/"
    page = portal.client.post(path, {"overlap": "0", "signing": scheme}).text
    # The samples must keep working while the next rotation overlaps.
    portal.client.post(path, {"overlap": "24"})
    headers = CaseInsensitiveDict(sent_headers(receiver))
    request = SimpleNamespace(
        method="POST", url=receiver.url("acme"), headers=headers, body=receiver.at("acme")[-1].body
    )
    return [unescape(text) for text in re.findall(r"<pre[^>]*>(.*?)</pre>", page, re.DOTALL)], request


@pytest.mark.parametrize("scheme", SCHEMES)
def test_python_sample(portal: Editor, receiver: Receiver, settings: Any, scheme: str) -> None:
    configure(settings, SHA256_HEADER="X-Shop-Signature")
    (key, code, *_), request = rotate_and_send(portal, receiver, scheme)
    assert code in unescape(portal.client.get("/portal/security/").text)
    sample: dict[str, Any] = {}
    exec(code, sample)
    sample["verify"](request, key)
    request.body += b" "
    with pytest.raises((ValueError, WebhookVerificationError), match="signature"):
        sample["verify"](request, key)


@pytest.mark.once
@pytest.mark.parametrize("scheme", ["v1", "v1a", "sha256"])
def test_javascript_sample(portal: Editor, receiver: Receiver, scheme: str) -> None:
    node = shutil.which("node")
    if not node or not (NODE / "node_modules").exists():
        pytest.skip("not run, optional: the JavaScript samples (Node.js and npm)")
    (key, _, code), request = rotate_and_send(portal, receiver, scheme)
    script = f"""{code}
        import assert from "node:assert";
        const [body, headers, key] = {json.dumps([request.body.decode(), dict(request.headers), key])};
        verify(body, headers, key);
        assert.throws(() => verify(body + " ", headers, key), /signature/);
    """
    result = subprocess.run(
        [node, "--input-type=module"], input=script, text=True, cwd=NODE, capture_output=True, check=False
    )
    assert result.returncode == 0, result.stderr


def test_scheme_changes_without_revealing_the_current_secret(portal: Editor, receiver: Receiver) -> None:
    secret = "whsec_" + "abcd" * 8
    portal.add(url=receiver.url("acme"), secret=secret)
    path = f"/portal/{Endpoint.objects.get().public_id}/secret/"
    page = portal.client.post(path, {"overlap": "0", "signing": "sha256", "keep_secret": "on"}).text
    assert secret not in page
    signature = sent_headers(receiver)["x-hub-signature-256"]
    assert signature == "sha256=" + hmac.digest(secret.encode(), receiver.at("acme")[-1].body, "sha256").hex()
