"""NKeys and JWTs for NATS operators, accounts and users."""

import binascii
import json
from base64 import b32encode, urlsafe_b64encode
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

# The prefix bytes of public keys and seeds.
_PREFIXES = {"A": 0 << 3, "O": 14 << 3, "U": 20 << 3}
_SEED = 18 << 3
_UNLIMITED = {"subs": -1, "data": -1, "payload": -1}


def _encoded(data: bytes) -> str:
    return b32encode(data + binascii.crc_hqx(data, 0).to_bytes(2, "little")).decode().rstrip("=")


class Key:
    """The key of an operator (O), an account (A) or a user (U)."""

    def __init__(self, kind: str, byte: bytes) -> None:
        prefix, secret = _PREFIXES[kind], byte * 32
        self.private = Ed25519PrivateKey.from_private_bytes(secret)
        self.name = _encoded(bytes([prefix]) + self.private.public_key().public_bytes_raw())
        self.seed = _encoded(bytes([_SEED | prefix >> 5, (prefix & 31) << 3]) + secret)


def claims(kind: str, subject: Key, issuer: Key, **more: Any) -> str:
    """Return a JWT with the subject's permissions, signed by the issuer."""
    nats_claims = {"type": kind, "version": 2, **(_UNLIMITED if kind == "user" else {}), **more}
    parts = (
        {"typ": "JWT", "alg": "ed25519-nkey"},
        {"jti": "1", "iat": 1, "iss": issuer.name, "name": kind, "sub": subject.name, "nats": nats_claims},
    )
    text = ".".join(_url(json.dumps(part).encode()) for part in parts)
    return f"{text}.{_url(issuer.private.sign(text.encode()))}"


def _url(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")


_operator, _system, ACCOUNT = Key("O", b"o"), Key("A", b"s"), Key("A", b"a")
_limits = {**_UNLIMITED, "imports": -1, "exports": -1, "wildcards": True, "conn": -1, "leaf": -1}
# A server configuration that accepts users of the accounts signed by the operator.
OPERATOR = f"""
operator: {claims("operator", _operator, _operator)}
system_account: {_system.name}
resolver: MEMORY
resolver_preload: {{
  {_system.name}: {claims("account", _system, _operator, limits=_limits)}
  {ACCOUNT.name}: {claims("account", ACCOUNT, _operator, limits=_limits)}
}}
"""
