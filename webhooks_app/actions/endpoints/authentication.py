"""How a webhook and its receiver know each other beyond signatures.

Some receivers want a client certificate or an access token, and some have certificates of an authority of
their own. The private key and the client secret are sealed; nobody can read them again.
"""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

from ... import conf
from ...core.faults import Fault
from ...core.sealing import SealingError
from ...core.ssrf import CREDENTIALS_IN_URL
from ...core.untrusted import shown
from ...db import transactions
from ...destinations.kinds import broker_of
from ...destinations.sealing import CREDENTIALS, open_credential, seal_credential
from ...exceptions import InvalidRequest
from ..access.actor import Actor
from ..access.quotas import checked_url

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

NAME: Final = "authentication"
PARTS: Final = ("client_certificate", "ca_certificates", "oauth", "login")
MAX_PEM: Final = 16_384
MAX_TEXT: Final = 1_000
# Longer ones cost much at each handshake. A key of 4,096 bits has 3,300 characters.
MIN_RSA_BITS, MAX_RSA_BITS, MAX_KEY = 2_048, 4_096, 3_500
_NOT_SENT: Final = "the stored {} is not used for another host"
# What lets somebody in wherever it is sent: its part, and the member that is secret.
_SENT: Final = {"oauth": "client_secret", "login": "password"}

Stored = Mapping[str, Any]


def authentication(public_id: str, given: object, stored: Stored | None) -> dict[str, Any] | None:
    """Check what a request says and return what to store; None for nothing.

    A secret that is left out stays as it is stored. Raises Fault; the message never holds a secret.
    """
    if given is None:
        return None
    parts, kept = _members(NAME, given, optional=PARTS), stored or {}
    found: dict[str, Any] = {}
    if parts.get("client_certificate") is not None:
        before = kept.get("client_certificate", {})
        found["client_certificate"] = _client_certificate(public_id, parts["client_certificate"], before)
    if parts.get("ca_certificates") is not None:
        found["ca_certificates"] = _pem(_certificates(f"{NAME}/ca_certificates", parts["ca_certificates"]))
    if parts.get("oauth") is not None:
        found["oauth"] = _oauth(public_id, parts["oauth"], kept.get("oauth", {}))
    if parts.get("login") is not None:
        found["login"] = _login(public_id, parts["login"], kept.get("login", {}))
    return found or None


def readable(stored: Stored | None) -> dict[str, Any] | None:
    """Return what people may read of it."""
    if stored is None:
        return None
    return {
        part: {name: value for name, value in stored[part].items() if name != "sealed"}
        if isinstance(stored.get(part), Mapping)
        else stored.get(part)
        for part in PARTS
    }


def resealed(public_id: str, stored: Stored | None) -> dict[str, Any] | None:
    """Return what is stored with its secrets sealed anew. Raises SealingError."""
    if stored is None:
        return None
    found = dict(stored)
    for part, name in CREDENTIALS.items():
        if part in found:
            value = open_credential(public_id, name, found[part]["sealed"])
            found[part] = {**found[part], "sealed": seal_credential(public_id, name, value)}
    return found


def check_token_url(actor: Actor, given: object) -> None:
    """Check the token URL of a request, if it has one; this waits for name servers, so it comes before locks.

    Raises InvalidRequest, and TooManyRequests as `checked_url` does.
    """
    oauth = given.get("oauth") if isinstance(given, Mapping) else None
    if not isinstance(oauth, Mapping) or "token_url" not in oauth:
        return
    try:
        checked_url(actor, oauth["token_url"])
    except InvalidRequest as error:
        path = f"{NAME}/oauth/token_url"
        if error.errors[0][1] == CREDENTIALS_IN_URL:
            advice = "must not contain a username or password; use client_id and client_secret"
            raise InvalidRequest([(path, advice)]) from None
        raise InvalidRequest([(path, message) for _, message in error.errors]) from None


def check_fits(url: str, stored: Stored | None) -> None:
    """Refuse a login for a web server. Raises Fault."""
    if (stored or {}).get("login") and broker_of(url) is None:
        raise Fault(f"{NAME}/login", "is only for brokers; for HTTP, use a secret Authorization header")


def check_given_anew(changes: Mapping[str, Any], stored: Stored | None) -> None:
    """Refuse to give another host a stored password, or what the stored client secret gets.

    Raises Fault where the endpoint moves to another origin and such a secret would stay.
    """
    for part, secret in _SENT.items():
        if not (stored or {}).get(part):
            continue
        told = _NOT_SENT.format(secret.replace("_", " "))
        if NAME not in changes:
            raise Fault(NAME, f"{told}; also send {NAME}, either with {secret} or without {part}")
        given = changes[NAME].get(part) if isinstance(changes[NAME], Mapping) else None
        if isinstance(given, Mapping) and secret not in given:
            raise Fault(f"{NAME}/{part}/{secret}", f"is required: {told}")


def _members(
    path: str, value: object, *, required: Collection[str] = (), optional: Collection[str] = ()
) -> Stored:
    """Return an object that has these members and no others."""
    if not isinstance(value, Mapping):
        raise Fault(path, "must be an object, or null")
    for name in value.keys() - {*required, *optional}:
        raise Fault(path, f"must only have the fields {', '.join((*required, *optional))}, not {shown(name)}")
    for name in required:
        if name not in value:
            raise Fault(f"{path}/{name}", "is required")
    return value


def _client_certificate(public_id: str, given: object, kept: Stored) -> dict[str, Any]:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    path = f"{NAME}/client_certificate"
    given = _members(path, given, required=("certificate",), optional=("key", "expires_at"))
    chain = _certificates(f"{path}/certificate", given["certificate"])
    if "key" in given:
        key = _private_key(f"{path}/key", given["key"])
    else:
        key = _kept_key(public_id, f"{path}/key", kept)
    public = chain[0].public_key()
    if load_pem_private_key(key.encode(), None).public_key() != public:
        raise Fault(f"{path}/certificate", "must start with the certificate that matches the private key")
    if isinstance(public, RSAPublicKey) and not MIN_RSA_BITS <= public.key_size <= MAX_RSA_BITS:
        raise Fault(f"{path}/certificate", f"must have a key of {MIN_RSA_BITS} to {MAX_RSA_BITS} bits")
    end = chain[0].not_valid_after_utc
    if end <= transactions.db_now(conf.current().DATABASE):
        raise Fault(f"{path}/certificate", "has expired")
    sealed = seal_credential(public_id, "key", key) if "key" in given else kept["sealed"]
    return {"certificate": _pem(chain), "expires_at": end.isoformat(), "sealed": sealed}


def _kept_key(public_id: str, path: str, kept: Stored) -> str:
    """Return the stored key, for a renewed certificate that belongs to it."""
    if "sealed" not in kept:
        raise Fault(path, "is required: none is stored")
    try:
        return open_credential(public_id, "key", kept["sealed"])
    except SealingError:
        raise Fault(path, "is required: the stored key can no longer be decrypted") from None


def _private_key(path: str, given: object) -> str:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import (
        Encoding,
        NoEncryption,
        PrivateFormat,
        load_pem_private_key,
    )

    try:
        key = load_pem_private_key(_bytes(path, given, at_most=MAX_KEY), None)
    except TypeError:
        raise Fault(path, "must not be encrypted with a passphrase; it is encrypted at rest") from None
    except (ValueError, UnsupportedAlgorithm):
        raise Fault(path, "must be a private key as PEM text: -----BEGIN PRIVATE KEY-----") from None
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def _certificates(path: str, given: object) -> list["Certificate"]:
    from cryptography.x509 import load_pem_x509_certificates

    try:
        return load_pem_x509_certificates(_bytes(path, given))
    except ValueError:
        raise Fault(path, "must be certificates as PEM text: -----BEGIN CERTIFICATE-----") from None


def _pem(certificates: Collection["Certificate"]) -> str:
    from cryptography.hazmat.primitives.serialization import Encoding

    return "".join(each.public_bytes(Encoding.PEM).decode() for each in certificates)


def _oauth(public_id: str, given: object, kept: Stored) -> dict[str, Any]:
    path = f"{NAME}/oauth"
    optional = ("client_secret", "scope", "audience")
    given = _members(path, given, required=("token_url", "client_id"), optional=optional)
    url = _text(f"{path}/token_url", given["token_url"], at_most=2_048)
    found = {"token_url": url, "client_id": _text(f"{path}/client_id", given["client_id"])}
    for name in ("scope", "audience"):
        if given.get(name) is not None:
            found[name] = _text(f"{path}/{name}", given[name])
    if "client_secret" in given:
        secret = _text(f"{path}/client_secret", given["client_secret"])
        found["sealed"] = seal_credential(public_id, "client_secret", secret)
    elif "sealed" not in kept:
        raise Fault(f"{path}/client_secret", "is required: none is stored")
    elif url != kept["token_url"]:  # at the same host another path may be another customer's
        raise Fault(f"{path}/client_secret", "is required: the stored one is not sent to another token_url")
    else:
        found["sealed"] = kept["sealed"]
    return found


def _login(public_id: str, given: object, kept: Stored) -> dict[str, Any]:
    path = f"{NAME}/login"
    given = _members(path, given, optional=("username", "password"))
    username = given.get("username")
    found = {"username": None if username is None else _text(f"{path}/username", username)}
    if "password" in given:
        found["sealed"] = seal_credential(
            public_id, "password", _text(f"{path}/password", given["password"], at_most=MAX_KEY)
        )
    elif "sealed" not in kept:
        raise Fault(f"{path}/password", "is required: none is stored")
    else:
        found["sealed"] = kept["sealed"]
    return found


def _text(path: str, value: object, *, at_most: int = MAX_TEXT) -> str:
    if not isinstance(value, str) or not 1 <= len(value) <= at_most:
        raise Fault(path, f"must be text of 1 to {at_most} characters")
    if not (value.isascii() and value.isprintable()):
        raise Fault(path, "must be printable ASCII text")
    return value


def _bytes(path: str, value: object, *, at_most: int = MAX_PEM) -> bytes:
    """Return a PEM text, whose rules its parser knows."""
    if not isinstance(value, str) or len(value) > at_most:
        raise Fault(path, f"must be PEM text of at most {at_most} characters")
    return value.encode("ascii", "replace")
