"""The stored format of compressed bodies and headers."""

import hashlib
import json
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core import compression
from webhooks_app.core.compression import (
    UndecodableError,
    compress_body,
    compress_headers,
    decode_body,
    decode_headers,
)

# These values are in version 1 of the format, which every later release must read.
STORED_BODY = bytes.fromhex(
    "0100007e2273657175656e6365223a3728b52ffd24c8550100a04b6f7264657239543161636d655a6fc3ab227d7d07005843fabe"
    "5958664c02e190cba4a66c63d461ac660d9d12"
)
ENVELOPE = (
    '{"id":"evt_01K","type":"order.created","api_version":"2026-10-01",'
    '"occurred_at":"2027-01-09T10:00:00.000Z","tenant_id":"acme","identity_id":null,"sequence":7,'
    '"data":{"name":"Zoë","sequence":null}}'
).encode()
STORED_HEADERS = "1:KLUv/SRftQAAKDIyLjFdBQAiu0Dk2nAxDr42EO63gKVWF5g="
HEADERS = [["Server", "nginx/1.22.1"], ["Content-Type", "application/json"], ["X-Frame-Options", "DENY"]]


def test_version_1_stays_readable():
    assert decode_body(STORED_BODY) == ENVELOPE
    assert decode_headers(STORED_HEADERS) == HEADERS
    dictionaries = compression._BODY_DICTIONARY + compression._HEADERS_DICTIONARY
    assert hashlib.sha256(dictionaries).hexdigest().startswith("219cc60ec3292932a2641a7334b88b37")


@given(st.binary(max_size=300), st.integers(1, 50), st.none() | st.integers(0, 2**63 - 1))
def test_any_number_can_be_put_between_the_stored_parts(data, repeats, number):
    parts = b'{"id":"1","sequence":', b',"data":' + data * repeats
    text = json.dumps(number).encode()
    stored = text.join(compress_body(parts))
    assert decode_body(memoryview(stored)) == text.join(parts)
    assert len(stored) <= len(text.join(parts))


@given(st.lists(st.lists(st.text(), min_size=2, max_size=2)), st.integers(1, 20))
def test_headers_are_read_as_they_were_given(headers, repeats):
    text = json.dumps(headers * repeats)
    stored = compress_headers(text)
    assert decode_headers(json.loads(stored)) == headers * repeats
    assert len(stored) <= len(text)


def test_damage_never_gives_other_data():
    number_index = STORED_BODY.index(b":7") + 1
    damaged = [STORED_BODY[:size] for size in range(1, len(STORED_BODY))]
    damaged += [STORED_BODY + b"\0", b"\2" + STORED_BODY[1:]]
    for index in set(range(len(STORED_BODY))) - {number_index}:
        damaged.append(STORED_BODY[:index] + bytes([STORED_BODY[index] ^ 1]) + STORED_BODY[index + 1 :])
    for body in damaged:
        with pytest.raises(UndecodableError):
            decode_body(body)


@pytest.mark.parametrize("stored", ["1:", "1:é", "1:A", STORED_HEADERS[:-8]])
def test_damaged_headers_are_returned_as_they_are(stored):
    assert decode_headers(stored) == stored


def test_python_without_zstandard_reads_plain_bodies_and_names_the_module():
    code = f"""
import sys
sys.modules["_zstd"] = None
from webhooks_app.core.compression import decode_body
print(decode_body(b"{{}}"))
decode_body({STORED_BODY!r})
"""
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert result.stdout == "b'{}'\n"
    assert result.stderr.endswith("UndecodableError: this Python lacks the module compression.zstd\n")
