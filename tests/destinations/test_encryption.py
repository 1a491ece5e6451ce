"""An encrypted value can be decrypted only for the row and field that it belongs to."""

import base64
from itertools import permutations
from typing import Any

import pytest

from webhooks_app.core.secrets.encryption import EncryptionError
from webhooks_app.destinations.encryption import (
    decrypt_header,
    decrypt_secret,
    encrypt_header,
    encrypt_secret,
    get_keyring,
    require_keyring,
)
from webhooks_app.exceptions import ConfigurationError

ONE, OTHER = "whk_" + "0" * 26, "whk_" + "1" * 26


@pytest.fixture
def keys(settings: Any):
    """Set the master keys, deriving each from a number."""

    def use(*numbers: int) -> None:
        keys = [base64.b64encode(bytes([number]) * 32).decode() for number in numbers]
        settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": keys}

    return use


def test_secret_decrypts_for_its_endpoint_and_version():
    assert decrypt_secret(ONE, 1, encrypt_secret(ONE, 1, "whsec_x")) == "whsec_x"


def test_header_decrypts_with_a_case_insensitive_name():
    assert decrypt_header(ONE, "x-key", encrypt_header(ONE, "X-Key", "välue")) == "välue"


def test_encryption_is_randomized():
    assert encrypt_secret(ONE, 1, "same") != encrypt_secret(ONE, 1, "same")


OPENERS = {
    "version 1": lambda text: decrypt_secret(ONE, 1, text),
    "version 11": lambda text: decrypt_secret(ONE, 11, text),
    "other endpoint": lambda text: decrypt_secret(OTHER, 1, text),
    "header": lambda text: decrypt_header(ONE, "1", text),
    "other header": lambda text: decrypt_header(ONE, "2", text),
}
SEALED = {
    "version 1": lambda: encrypt_secret(ONE, 1, "x"),
    "version 11": lambda: encrypt_secret(ONE, 11, "x"),
    "other endpoint": lambda: encrypt_secret(OTHER, 1, "x"),
    "header": lambda: encrypt_header(ONE, "1", "x"),
    "other header": lambda: encrypt_header(ONE, "2", "x"),
}


@pytest.mark.parametrize(("made_for", "opened_as"), list(permutations(OPENERS, 2)))
def test_moved_ciphertext_cannot_be_decrypted(made_for, opened_as):
    with pytest.raises(EncryptionError) as caught:
        OPENERS[opened_as](SEALED[made_for]())
    assert caught.value.code == "unreadable"


def test_first_key_encrypts_and_all_keys_decrypt(keys):
    keys(1)
    old = encrypt_secret(ONE, 1, "x")
    keys(2, 1)
    assert decrypt_secret(ONE, 1, old) == "x"
    assert f".{get_keyring().kid}." not in old
    assert f".{get_keyring().kid}." in encrypt_secret(ONE, 1, "x")
    keys(2)
    with pytest.raises(EncryptionError) as caught:
        decrypt_secret(ONE, 1, old)
    assert caught.value.code == "unknown_key"


def test_missing_master_key_raises_a_helpful_error(keys):
    keys()
    for sealing in (
        lambda: encrypt_secret(ONE, 1, "x"),
        lambda: encrypt_header(ONE, "a", "x"),
        require_keyring,
    ):
        with pytest.raises(ConfigurationError, match="MASTER_KEYS"):
            sealing()
    with pytest.raises(EncryptionError):
        get_keyring()
