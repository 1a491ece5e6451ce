"""`verify()` and the inbound provider share one signature check but accept different input formats."""

import base64
import hmac

import pytest

from webhooks_app.core.proofs.verification import VerificationError, verify
from webhooks_app.core.signing.keys import SecretError
from webhooks_app.inbound.providers import PROVIDERS, InboundRequest

NOW, BODY, KEY = 1_700_000_000, b"{}", bytes(range(32))


def sign(key):
    return "v1," + base64.b64encode(hmac.digest(key, b"msg_1.%d.%b" % (NOW, BODY), "sha256")).decode()


SIGNATURE = sign(KEY)
# The last base64 character has two unused bits, so this decodes to the same bytes.
NONCANONICAL = f"{SIGNATURE[:-2]}{chr(ord(SIGNATURE[-2]) + 1)}="


@pytest.mark.parametrize(
    ("key", "header", "valid_for_verify", "valid_for_provider"),
    [
        pytest.param(KEY, SIGNATURE, True, True, id="valid"),
        pytest.param(KEY, sign(b"other"), False, False, id="wrong key"),
        pytest.param(KEY, f"v1,é v2,AAAA {SIGNATURE}", True, True, id="after malformed signatures"),
        pytest.param(KEY, SIGNATURE.replace("v1,", "v1a,"), False, False, id="wrong scheme"),
        pytest.param(KEY, "x " * 49 + SIGNATURE, True, True, id="at the limit"),
        pytest.param(KEY, "x " * 50 + SIGNATURE, False, False, id="beyond the limit"),
        pytest.param(KEY, f"{SIGNATURE}, v1,AAAA", True, False, id="joined headers"),
        pytest.param(KEY, NONCANONICAL, True, False, id="noncanonical base64"),
        pytest.param(b"short", sign(b"short"), False, True, id="short key"),
    ],
)
def test_accepted_formats(key, header, valid_for_verify, valid_for_provider):
    secret = "whsec_" + base64.b64encode(key).decode()
    headers = {"webhook-id": "msg_1", "webhook-timestamp": str(NOW), "webhook-signature": header}
    request = InboundRequest(BODY, headers, url="", now=NOW)
    assert PROVIDERS["standard"].verify(secret, request) is valid_for_provider
    if valid_for_verify:
        assert verify(BODY, headers, secret, now=NOW).scheme == "v1"
    else:
        with pytest.raises(VerificationError if key == KEY else SecretError):
            verify(BODY, headers, secret, now=NOW)
