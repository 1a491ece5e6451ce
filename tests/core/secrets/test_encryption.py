"""Encrypted secrets are bound to their row, column and key. Keys are never displayed."""

import base64
import copy
import hashlib
import hmac
import pickle
import string

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.secrets.encryption import EncryptionError, Fingerprints, Keyring, aad, get_key_id

OLD, NEW = bytes(range(32)), bytes(range(32, 64))
NONCE = bytes(range(12))
HERE = aad("webhooks_app_endpointsecret", "sealed_key", "whk_01JZ8QK3T7V9X2B4D6F8H0J2M4")
RING = Keyring([NEW, OLD])


def code_of(ring: Keyring, text: str, context: bytes = HERE) -> str:
    with pytest.raises(EncryptionError) as raised:
        ring.decrypt(text, context)
    assert str(raised.value) == raised.value.code
    return raised.value.code


def test_ciphertext_can_be_decrypted_independently() -> None:
    text = RING.encrypt(b"secret", HERE, NONCE)
    version, kid, nonce, ciphertext = text.split(".")
    raw = [base64.urlsafe_b64decode(part + "==") for part in (nonce, ciphertext)]
    assert (version, kid, raw[0]) == ("whs1", hashlib.sha256(NEW).hexdigest()[:16], NONCE)
    context = b"whs1|webhooks_app_endpointsecret|sealed_key|whk_01JZ8QK3T7V9X2B4D6F8H0J2M4"
    assert AESGCM(NEW).decrypt(raw[0], raw[1], context) == b"secret"
    assert "=" not in text


def test_ciphertext_format_is_stable() -> None:
    text = "whs1.630dcd2966c43366.AAECAwQFBgcICQoL.NGe1aaCR96jd52ZCY9BYThIIgWpEBw"
    assert Keyring([OLD]).encrypt(b"secret", b"whs1|t|c|1", NONCE) == text
    assert Keyring([OLD]).decrypt(text, aad("t", "c", 1)) == b"secret"


@given(st.binary(), st.binary(max_size=60), st.binary(min_size=12, max_size=12))
def test_encryption_round_trips(plaintext: bytes, context: bytes, nonce: bytes) -> None:
    assert RING.decrypt(RING.encrypt(plaintext, context, nonce), context) == plaintext


def test_first_key_encrypts_and_all_keys_decrypt() -> None:
    sealed = Keyring([OLD]).encrypt(b"secret", HERE, NONCE)
    assert RING.decrypt(sealed, HERE) == b"secret"
    assert RING.kid == get_key_id(NEW)
    assert f".{get_key_id(OLD)}." in sealed
    assert f".{RING.kid}." in RING.encrypt(b"secret", HERE, NONCE)
    assert code_of(Keyring([NEW]), sealed) == "unknown_key"


def test_moved_ciphertext_cannot_be_decrypted() -> None:
    sealed = RING.encrypt(b"secret", aad("t", "current", 1), NONCE)
    for table, column, row in (("t", "current", 2), ("t", "previous", 1), ("u", "current", 1)):
        assert code_of(RING, sealed, aad(table, column, row)) == "unreadable"
    assert RING.decrypt(sealed, aad("t", "current", "1")) == b"secret"


@given(st.data())
def test_any_modified_character_is_detected(data: st.DataObject) -> None:
    sealed = RING.encrypt(b"secret", HERE, NONCE)
    at = data.draw(st.integers(0, len(sealed) - 1))
    new = data.draw(st.characters().filter(lambda c: c != sealed[at]))
    assert code_of(RING, sealed[:at] + new + sealed[at + 1 :]) in {"malformed", "unknown_key", "unreadable"}


@pytest.mark.parametrize("size", [1, 2, 3])
def test_nonzero_trailing_bits_are_rejected(size: int) -> None:
    sealed = RING.encrypt(bytes(size), HERE, NONCE)
    alphabet = string.ascii_letters + string.digits + "-_"
    for last in sorted(set(alphabet) - {sealed[-1]}):
        assert code_of(RING, sealed[:-1] + last) in {"malformed", "unreadable"}


@pytest.mark.parametrize(
    "text",
    [
        "",
        "whs1",
        "whs1...",
        "secret",
        "whs2.630dcd2966c43366.AAECAwQFBgcICQoL.MCDKsLEJXuzxRPQRZGtm-VHb1HvYjQ",
        "whs1.630DCD2966C43366.AAECAwQFBgcICQoL.MCDKsLEJXuzxRPQRZGtm-VHb1HvYjQ",
        "whs1.630dcd2966c43366.AAECAwQFBgcICQoL.MCDKsLEJXuzxRPQRZGtm",
        "whs1.630dcd2966c43366.AAECAwQFBgcICQoL.MCDKsLEJXuzxRPQRZGtm-VHb1HvYjQ==",
        "whs1.630dcd2966c43366.AAECAwQFBgcICQoL.MCDKsLEJXuzxRPQRZGtm-VHb1HvYjQ\n",
        "whs1.630dcd2966c43366.AAECAwQFBgcICQoL.MCDKsLEJXuzxRPQRZGtm-VHb1HvYj",
        "whs1.630dcd2966c43366.AAECAwQFBgcICQoL.MCDKsLEJXuzxRPQRZGtm+VHb1HvYjQ",
        "whs1.630dcd2966c43366.AAECAwQFBgcICQ.MCDKsLEJXuzxRPQRZGtm-VHb1HvYjQ",
        "whs1.630dcd2966c43366.AAECAwQFBgcICQoL.MCDKsLEJXuzxRPQRZGtm-VHb1",
    ],
)
def test_malformed_ciphertext_is_rejected(text: str) -> None:
    assert code_of(Keyring([OLD]), text) == "malformed"


@given(
    st.text() | st.from_regex(r"whs1\.[0-9a-f]{16}\.[A-Za-z0-9_-]{16}\.[A-Za-z0-9_-]{0,60}", fullmatch=True)
)
def test_arbitrary_input_raises_only_encryption_error(text: str) -> None:
    assert code_of(RING, text) in {"malformed", "unknown_key"}


@pytest.mark.parametrize("keys", [[], [b""], [bytes(16)], [bytes(31)], [bytes(33)], [NEW, bytes(24)]])
def test_keys_have_32_bytes(keys: list[bytes]) -> None:
    with pytest.raises(EncryptionError, match="bad_key"):
        Keyring(keys)


@pytest.mark.parametrize("size", [0, 8, 11, 13, 16])
def test_a_nonce_has_12_bytes(size: int) -> None:
    with pytest.raises(EncryptionError, match="bad_nonce"):
        RING.encrypt(b"secret", HERE, bytes(size))


def test_contexts_cannot_be_confused() -> None:
    for table, column in (("a|b", "c"), ("a", "b|c")):
        with pytest.raises(EncryptionError, match="bad_context"):
            aad(table, column, 1)


def test_no_key_is_shown() -> None:
    shown = repr(RING) + str(RING) + repr([RING])
    assert RING.kid in shown
    for key in (OLD, NEW):
        assert repr(key)[2:-1] not in shown
        assert key.hex() not in shown
        assert base64.b64encode(key).decode() not in shown


def test_keyring_cannot_be_pickled_or_copied() -> None:
    for duplicate in (pickle.dumps, copy.deepcopy):
        with pytest.raises(TypeError):
            duplicate(RING)


def test_first_key_creates_fingerprints_and_all_keys_verify() -> None:
    old, ring = Fingerprints([OLD], "x"), Fingerprints([NEW, OLD], "x")
    assert ring.compute(b"m").startswith(f"{get_key_id(NEW)}.")
    assert len(ring.compute(b"m")) == 60
    assert ring.matches(old.compute(b"m"), b"m") is ring.matches(ring.compute(b"m"), b"m") is True
    assert ring.matches(old.compute(b"m"), b"n") is False
    for strange in (ring.compute(b"m"), "", hashlib.sha256(b"m").hexdigest()):
        assert old.matches(strange, b"m") is None


def test_fingerprint_format_is_stable() -> None:
    """HMAC-SHA-256 under HKDF-SHA-256 (RFC 5869) of the master key, without salt, for the purpose."""
    extracted = hmac.digest(bytes(32), OLD, "sha256")
    derived = hmac.digest(extracted, b"whs1|requests\x01", "sha256")
    mac = base64.urlsafe_b64encode(hmac.digest(derived, b"m", "sha256")).decode().rstrip("=")
    assert Fingerprints([OLD], "requests").compute(b"m") == f"{get_key_id(OLD)}.{mac}"
    assert Fingerprints([OLD], "others").compute(b"m") != Fingerprints([OLD], "requests").compute(b"m")


@pytest.mark.parametrize("keys", [[], [b"short"]])
def test_fingerprints_require_key(keys: list[bytes]) -> None:
    with pytest.raises(EncryptionError, match="bad_key"):
        Fingerprints(keys, "x")
