"""Keys that sign webhooks: a `whsec_` is shared with the receiver, of a pair it gets the public half.

Standard Webhooks 1.0.0, "Signature scheme". Of all texts that mean the same key only one is stored and shown.
`cryptography` is imported on first use, because Django loads this module at startup.
"""

import base64
import hmac
from collections.abc import Mapping
from typing import Any, ClassVar, Final, Protocol, Self

SECRET, ED25519, ES256 = "secret", "ed25519", "es256"
# What a new key is made of; more than P-256 needs, so that no scalar is likelier than another.
RANDOM_BYTES: Final = 48


class SecretError(ValueError):
    """A text that is no key; the message never holds any of it."""

    code = "invalid_secret"


class Key(Protocol):
    """A key as it signs. `public` is what receivers verify with; None: they have the key itself."""

    @property
    def text(self) -> str:
        """Return its one spelling, to be sealed."""

    @property
    def public(self) -> str | None:
        """Return the public half."""

    def sign(self, content: bytes) -> bytes:
        """Return the signature."""


class Secret:
    """A secret that sender and receiver share: `whsec_` and the base64 of 24 to 64 bytes."""

    PREFIX: ClassVar = "whsec_"
    SIZES: ClassVar = range(24, 65)
    public = None
    __slots__ = ("raw", "text")

    def __init__(self, raw: bytes) -> None:
        if len(raw) not in self.SIZES:
            raise SecretError(f"a secret must contain {self.SIZES[0]} to {self.SIZES[-1]} bytes")
        self.raw, self.text = raw, self.PREFIX + _to_text(raw)

    @classmethod
    def made_from(cls, random: bytes) -> Self:
        """Return a new secret of 32 bytes."""
        return cls(random[:32])

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the secret that a text spells. Raises SecretError for any other spelling."""
        return cls(_from_text(text, cls.PREFIX, cls.SIZES))

    def sign(self, content: bytes) -> bytes:
        """Return the HMAC-SHA256."""
        return hmac.digest(self.raw, content, "sha256")


class Ed25519:
    """A pair of which we sign with `whsk_`, and the receiver verifies with `whpk_`."""

    PREFIX: ClassVar = "whsk_"
    __slots__ = ("_private", "public", "text")

    def __init__(self, seed: bytes) -> None:
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        self._private = Ed25519PrivateKey.from_private_bytes(seed)
        self.text, self.public = self.PREFIX + _to_text(seed), public_text(self._private.public_key())

    @classmethod
    def made_from(cls, random: bytes) -> Self:
        """Return a new pair."""
        return cls(random[:32])

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the pair that a text spells: the seed, alone or with the public half behind it.

        Raises SecretError, also when the public half is another key's.
        """
        raw = _from_text(text, cls.PREFIX, (32, 64))
        found = cls(raw[:32])
        if raw[32:] and found.public != PUBLIC_PREFIX + _to_text(raw[32:]):
            raise SecretError("the embedded public key does not match the private key")
        return found

    def sign(self, content: bytes) -> bytes:
        """Return the signature, of 64 bytes."""
        return self._private.sign(content)


class Es256:
    """A pair on the curve P-256, which most key services know. Its private text is never shown."""

    PREFIX: ClassVar = "es256_"
    __slots__ = ("_private", "public", "text")

    def __init__(self, scalar: bytes) -> None:
        from cryptography.hazmat.primitives.asymmetric import ec

        self._private = ec.derive_private_key(int.from_bytes(scalar), ec.SECP256R1())
        self.text, self.public = self.PREFIX + _to_text(scalar), public_text(self._private.public_key())

    @classmethod
    def made_from(cls, random: bytes) -> Self:
        """Return a new pair (FIPS 186-5, A.2.1)."""
        return cls((int.from_bytes(random) % (_ORDER - 1) + 1).to_bytes(32))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the pair that a sealed text spells. Raises SecretError."""
        return cls(_from_text(text, cls.PREFIX, (32,)))

    def sign(self, content: bytes) -> bytes:
        """Return the signature, of 64 bytes."""
        from cryptography.hazmat.primitives.asymmetric import ec
        from cryptography.hazmat.primitives.hashes import SHA256

        return plain_es256(self._private.sign(content, ec.ECDSA(SHA256())))


_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
PUBLIC_PREFIX: Final = "whpk_"
KEYS: Final[Mapping[str, type[Secret] | type[Ed25519] | type[Es256]]] = {
    SECRET: Secret,
    ED25519: Ed25519,
    ES256: Es256,
}


def parse_key(text: object) -> Secret | Ed25519 | Es256:
    """Return the key that a text spells, white space around it ignored.

    Raises SecretError for everything but its one spelling: another, a missing or a doubled prefix, the
    url-safe alphabet, missing padding, white space inside, left-over bits, and keys too short or too long.
    """
    found = text.strip() if isinstance(text, str) else ""
    for kind in KEYS.values():
        if found.startswith(kind.PREFIX):
            return kind.parse(found)
    raise SecretError(f"a secret must start with {Secret.PREFIX}, and a private key with {Ed25519.PREFIX}")


def plain_es256(signature: bytes) -> bytes:
    """Return an ECDSA signature as its two numbers of 32 bytes, which services tend to give as DER."""
    from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

    if len(signature) == 64:
        return signature
    return b"".join(number.to_bytes(32) for number in decode_dss_signature(signature))


def public_text(key: object) -> str:
    """Return a public key as it is shown: `whpk_…` for Ed25519, the base64 of its DER for P-256.

    `key` is one of the library's, or its DER or PEM. Raises SecretError for a key of another kind.
    """
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
    from cryptography.hazmat.primitives.serialization import (
        Encoding,
        PublicFormat,
        load_der_public_key,
        load_pem_public_key,
    )

    if isinstance(key, bytes):
        try:
            key = load_pem_public_key(key) if key.startswith(b"-----") else load_der_public_key(key)
        except ValueError:
            raise SecretError("a public key must be in DER or PEM format") from None
    if isinstance(key, Ed25519PublicKey):
        return PUBLIC_PREFIX + _to_text(key.public_bytes_raw())
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1):
        return _to_text(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))
    raise SecretError("a public key must be an Ed25519 or P-256 key")


def jwk(public: str) -> dict[str, Any]:
    """Return a public key as a JSON Web Key (RFC 7517, 8037)."""
    if public.startswith(PUBLIC_PREFIX):
        raw = base64.b64decode(public.removeprefix(PUBLIC_PREFIX))
        return {"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "x": _to_url(raw)}
    point = base64.b64decode(public)[-64:]
    x, y = _to_url(point[:32]), _to_url(point[32:])
    return {"kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "x": x, "y": y}


def _to_text(raw: bytes) -> str:
    return base64.b64encode(raw).decode("ascii")


def _to_url(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode("ascii")


def _from_text(text: str, prefix: str, sizes: range | tuple[int, ...]) -> bytes:
    encoded = text.removeprefix(prefix)
    try:
        raw = base64.b64decode(encoded, validate=True) if len(encoded) <= 4 * -(-sizes[-1] // 3) else b""
    except ValueError:
        raise SecretError("a key must be standard base64 with padding") from None
    if len(raw) not in sizes:
        raise SecretError(f"a key of this type must contain {sizes[0]} to {sizes[-1]} bytes")
    # Encoding again is the strictest check there is: one key has one spelling.
    if _to_text(raw) != encoded:
        raise SecretError("a key must be standard base64 with padding")
    return raw
