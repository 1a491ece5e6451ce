"""How secrets are stored.

At rest, a secret is `whs1.{kid}.{nonce}.{ciphertext}`: AES-256-GCM bound to table, column and row. `kid`
names the master key: the first 8 bytes of its SHA-256 in hex. Nonce and ciphertext (with the 16-byte tag) are
base64url without padding. A text moved to another row or column does not open (NIST SP 800-38D).

Values that only have to be recognised are stored as a fingerprint, `{kid}.{mac}`: from a plain digest,
whoever has a copy of the database could guess a phone number within a second.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Mapping, Sequence
from typing import Final

VERSION: Final = "whs1"
KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
_SEALED: Final = re.compile(r"whs1\.([0-9a-f]{16})\.([A-Za-z0-9_-]{16})\.([A-Za-z0-9_-]{22,})")


class SealingError(ValueError):
    """Why a text was not sealed or opened, as a `code`; never with a key, a secret or the text.

    `bad_key` `bad_nonce` `bad_context` (ours) · `malformed` · `unknown_key` (no key of the ring has that
    kid) · `unreadable` (changed, or sealed for another row or column).
    """

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


def aad(table: str, column: str, row_id: str | int) -> bytes:
    """Return the associated data `whs1|table|column|row id`. Raises SealingError for a `|` in a name."""
    if "|" in table or "|" in column:
        raise SealingError("bad_context")
    return f"{VERSION}|{table}|{column}|{row_id}".encode()


def kid_of(key: bytes) -> str:
    """Return the id of a master key."""
    return hashlib.sha256(key).digest()[:8].hex()


def _by_kid(keys: Sequence[bytes]) -> Mapping[str, bytes]:
    """Return master keys by their ids. Raises SealingError `bad_key` for none, or one not of 32 bytes."""
    if not keys or any(len(key) != KEY_BYTES for key in keys):
        raise SealingError("bad_key")
    return {kid_of(key): key for key in keys}


class Keyring:
    """Master keys of 32 bytes: the first seals, all open. Its ciphers are made once and shared by threads."""

    __slots__ = ("_ciphers", "kid")

    def __init__(self, keys: Sequence[bytes]) -> None:
        """Raise SealingError `bad_key` when there is no key or one is not 32 bytes long."""
        # The library is imported on first use, because most management commands never need it.
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        self._ciphers = {kid: AESGCM(key) for kid, key in _by_kid(keys).items()}
        self.kid = kid_of(keys[0])

    def __repr__(self) -> str:
        return f"<Keyring {', '.join(self._ciphers)}>"

    def seal(self, plaintext: bytes, aad: bytes, nonce: bytes) -> str:
        """Return `plaintext` sealed for `aad`; `nonce` is 12 random bytes, new for every call."""
        if len(nonce) != NONCE_BYTES:
            raise SealingError("bad_nonce")
        ciphertext = self._ciphers[self.kid].encrypt(nonce, plaintext, aad)
        return f"{VERSION}.{self.kid}.{_to_text(nonce)}.{_to_text(ciphertext)}"

    def open(self, text: str, aad: bytes) -> bytes:
        """Return the plaintext. Raises SealingError: `malformed`, `unknown_key` or `unreadable`."""
        match = _SEALED.fullmatch(text)
        if match is None:
            raise SealingError("malformed")
        nonce, ciphertext = _from_text(match[2]), _from_text(match[3])
        cipher = self._ciphers.get(match[1])
        if cipher is None:
            raise SealingError("unknown_key")
        from cryptography.exceptions import InvalidTag

        try:
            return cipher.decrypt(nonce, ciphertext, aad)
        except InvalidTag:
            raise SealingError("unreadable") from None


class Fingerprints:
    """Keyed fingerprints for one purpose: HMAC-SHA-256 under keys derived from the master keys (HKDF).

    The first key makes them, all recognise theirs, so a new master key changes nothing for what is stored.
    """

    __slots__ = ("_keys", "_kid")

    def __init__(self, keys: Sequence[bytes], purpose: str) -> None:
        """Raise SealingError `bad_key` when there is no key or one is not 32 bytes long."""
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        context = f"{VERSION}|{purpose}".encode()
        self._keys = {
            kid: HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=None, info=context).derive(key)
            for kid, key in _by_kid(keys).items()
        }
        self._kid = kid_of(keys[0])

    def of(self, message: bytes) -> str:
        """Return the fingerprint of a message, 60 characters."""
        return self._made(self._kid, message)

    def matches(self, fingerprint: str, message: bytes) -> bool | None:
        """Whether it is the message's; None when none of the keys has made it, so that nobody can tell."""
        kid = fingerprint.partition(".")[0]
        return hmac.compare_digest(fingerprint, self._made(kid, message)) if kid in self._keys else None

    def _made(self, kid: str, message: bytes) -> str:
        return f"{kid}.{_to_text(hmac.digest(self._keys[kid], message, 'sha256'))}"


def _to_text(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode("ascii")


def _from_text(text: str) -> bytes:
    try:
        raw = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
    except ValueError:
        raise SealingError("malformed") from None
    if _to_text(raw) != text:  # left-over bits would give one ciphertext several spellings
        raise SealingError("malformed")
    return raw
