"""A sample message, keys and signature vectors."""

import json
from pathlib import Path
from typing import Any

import pytest

from webhooks_app.core.http.headers import ID, TIMESTAMP
from webhooks_app.core.signing import (
    SigningKey,
    UnsignedRequest,
    sign_request,
)
from webhooks_app.core.signing.keys import (
    parse_key,
)

VECTORS = json.loads((Path(__file__).parents[1] / "vectors" / "signature_vectors.json").read_text("utf-8"))
SECRET = "whsec_xwq+xFcBOJxPNMbd8PqIxg27fH2uj4GZCOgXfxjruu0="
EVENT = "evt_01JZ8QK3T7V9X2B4D6F8H0J2M4"
NOW = 1_700_000_000
BODY = '{"emoji":"😊","line":"\u2028","escape":"\\u001B"}'.encode()
URL = "https://hooks.example.com/in?token=hunter2"


def of_kind(kind: str) -> Any:
    found = [vector for vector in VECTORS["vectors"] if vector["kind"] == kind]
    assert found
    return pytest.mark.parametrize("vector", found, ids=[vector["id"] for vector in found])


def key(text: str = SECRET, *schemes: str, id: str = "whk_1.1") -> SigningKey:
    return SigningKey(schemes or ("v1",), parse_key(text), id)


def signed(*keys: SigningKey, id: str = EVENT, timestamp: int = NOW, body: bytes = BODY) -> dict[str, str]:
    request = UnsignedRequest(id, timestamp, body, url=URL)
    return {ID: id, TIMESTAMP: str(timestamp), **dict(sign_request(request, keys or (key(),)))}
