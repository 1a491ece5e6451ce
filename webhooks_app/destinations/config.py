"""Load and decrypt the configuration that is needed to send to an endpoint."""

import math
import os
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Final

from ..core import stored_json
from ..core.chat_urls import find_url_tokens, is_masked, request_confirmation
from ..core.encryption import EncryptionError
from ..core.extensions import NO_ENDPOINT, EndpointInfo
from ..core.formats import ENVELOPE, FormatOptions
from ..core.formats.chat import CHAT_FORMATS
from ..core.headers import is_secret
from ..core.policies import Policy
from ..core.secret_references import SecretScope, is_stored_reference
from ..core.signing import KEY_CLASSES, SigningError, SigningKey
from ..core.signing.keys import RANDOM_BYTES, SecretError
from ..core.versions import read_pinned_versions
from ..models import Endpoint, EndpointSecret
from ..net.request import Certificates
from .encryption import decrypt_credential, decrypt_header, decrypt_secret
from .extensions import get_formats, group_by_key_type
from .key_service import load_key
from .oauth import Client
from .policy import get_endpoint_policy

MAX_STORED_URL_LENGTH: Final = 100


@dataclass(frozen=True, slots=True)
class Key:
    """A signing key and the Unix time at which it expires."""

    signing: SigningKey
    until: float


@dataclass(frozen=True, slots=True)
class Login:
    """The credentials for a broker. Any field can be empty, because some brokers need only a token."""

    username: str = ""
    password: str = field(default="", repr=False)
    # AWS destinations can assume an IAM role instead.
    role_arn: str = ""
    external_id: str = ""


@dataclass(frozen=True, slots=True)
class EndpointConfig:
    """One revision of an endpoint with its secrets decrypted.

    If the configuration is unusable, `fault` is the error code with which attempts fail.
    """

    public_id: str
    revision: int
    url: str
    method: str
    policy: Policy
    keys: tuple[Key, ...] = field(repr=False)
    headers: tuple[tuple[str, str], ...] = field(repr=False)
    # The values of the secret headers.
    sealed: tuple[str, ...] = field(default=(), repr=False)
    fault: str = ""
    # The history of payload formats, newest first, each with the Unix time at which it took effect.
    format_history: tuple[tuple[float, FormatOptions], ...] = ()
    # Used to isolate resource usage. An endpoint counts toward its tenant, regardless of who created it.
    owner: str = ""
    certificates: Certificates | None = None
    # The Unix time at which the client certificate expires.
    certificate_expires_at: float = math.inf
    oauth: Client | None = None
    login: Login = field(default_factory=Login)
    # Set only if some secrets are references, which `references.resolve_config()` must replace.
    secret_scope: SecretScope | None = None
    info: EndpointInfo = NO_ENDPOINT
    # The URL to send to, if `url` is masked.
    secret_url: str = field(default="", repr=False)

    @property
    def is_http(self) -> bool:
        """Whether this is an HTTP endpoint, which receives one event per request."""
        return self.url.startswith("http")

    @property
    def display_url(self) -> str:
        """The truncated URL to store with attempts. HTTP query strings can be secret and are removed."""
        return (self.url.partition("?")[0] if self.is_http else self.url)[:MAX_STORED_URL_LENGTH]

    def format_options_at(self, created: float) -> FormatOptions:
        """Return the payload format that was in effect when a delivery was created (Unix time)."""
        return _find_format_options(self.format_history, created)

    def with_max_timeout(self, seconds: float) -> "EndpointConfig":
        """Return a copy whose timeouts do not exceed `seconds`."""
        return replace(self, policy=self.policy.with_max_timeout(seconds))

    def with_invalid_keys(self) -> "EndpointConfig":
        """Return a copy with random signing keys, to test that the receiver rejects invalid signatures."""
        keys = (
            replace(key.signing, key=KEY_CLASSES[key_type].from_random_bytes(os.urandom(RANDOM_BYTES)))
            for key in self.keys
            for key_type in group_by_key_type(key.signing.schemes)
        )
        return replace(self, keys=tuple(Key(key, math.inf) for key in keys))

    def signing_keys(self, seconds: float) -> list[SigningKey]:
        """Return the keys that are valid at a Unix time, newest first."""
        return [key.signing for key in self.keys if key.until > seconds]


# Rows are read as named tuples. With 10,000 endpoints, model instances add a third to a delivery's cost.
_ENDPOINT_FIELDS = (
    *("id", "public_id", "revision", "url", "method", "policy", "policy_overrides", "headers"),
    *(
        "tenant_id",
        "partner_id",
        "environment",
        "formats",
        "authentication",
        "external_id",
        "metadata",
        "sealed_url",
    ),
)
_SECRET_FIELDS = ("endpoint_id", "version", "scheme", "sealed", "expires_at")


def load_configs(alias: str, ids: Collection[int]) -> dict[int, EndpointConfig]:
    """Load endpoints and their secrets in two queries. IDs that no longer exist are omitted."""
    secrets: dict[int, list[Any]] = {}
    for secret in _load_secrets(alias, ids):
        secrets.setdefault(secret.endpoint_id, []).append(secret)
    endpoints = Endpoint.objects.using(alias).filter(id__in=ids).values_list(*_ENDPOINT_FIELDS, named=True)
    return {endpoint.id: _build_config(endpoint, secrets.get(endpoint.id, [])) for endpoint in endpoints}


def load_config(alias: str, endpoint: Endpoint) -> EndpointConfig:
    """Load the secrets of an endpoint that is already in memory, in one query."""
    return _build_config(endpoint, list(_load_secrets(alias, [endpoint.pk])))


def load_keys(alias: str, endpoint: Any, now: datetime) -> list[SigningKey]:
    """Load only an endpoint's currently valid signing keys, newest first."""
    keys = _decrypt_keys(endpoint, list(_load_secrets(alias, [endpoint.pk])))
    return [key.signing for key in keys if key.until > now.timestamp()]


def _load_secrets(alias: str, ids: Collection[int]) -> Iterable[Any]:
    rows = EndpointSecret.objects.using(alias).filter(endpoint_id__in=ids).order_by("-version")
    return rows.values_list(*_SECRET_FIELDS, named=True)


def _build_config(endpoint: Any, secrets: list[Any]) -> EndpointConfig:
    keys: tuple[Key, ...] = ()
    headers: tuple[tuple[str, str], ...] = ()
    sealed: tuple[str, ...] = ()
    credentials: dict[str, Any] = {}
    fault = ""
    try:
        keys = tuple(_decrypt_keys(endpoint, secrets))
        headers = tuple(_read_header(endpoint, header) for header in endpoint.headers)
        sealed = tuple(
            value
            for (name, value), header in zip(headers, endpoint.headers, strict=True)
            if is_secret(name, header.get("secret"))
        )
        if endpoint.authentication:
            credentials = decrypt_authentication(endpoint.public_id, endpoint.authentication)
        # An earlier release can change the URL without clearing the encrypted one.
        if endpoint.sealed_url and is_masked(endpoint.url):
            url = decrypt_credential(endpoint.public_id, "url", endpoint.sealed_url)
            credentials["secret_url"] = request_confirmation(url)
            sealed += find_url_tokens(url)
    except (EncryptionError, SecretError, SigningError):
        fault = "secret_unavailable"
    except (AttributeError, KeyError, TypeError, ValueError):
        fault = "invalid_url"  # Malformed stored JSON must affect only this endpoint.
    return EndpointConfig(
        public_id=endpoint.public_id,
        revision=endpoint.revision,
        url=endpoint.url,
        method=endpoint.method,
        policy=get_endpoint_policy(endpoint),
        keys=keys,
        headers=headers,
        sealed=sealed,
        fault=fault or ("" if keys else "secret_unavailable"),
        format_history=tuple(_parse_format_history(endpoint)),
        owner=format_owner(endpoint.tenant_id, endpoint.partner_id),
        info=_build_info(endpoint),
        secret_scope=_get_secret_scope(endpoint, keys, sealed, credentials),
        **credentials,
    )


def _get_secret_scope(
    endpoint: Any, keys: Iterable[Key], secret_headers: Iterable[str], credentials: dict[str, Any]
) -> SecretScope | None:
    """Return the scope of an endpoint's secret references, or None if it has none."""
    values = [key.signing.key.text for key in keys]
    values += secret_headers
    if "login" in credentials:
        values.append(credentials["login"].password)
    if "oauth" in credentials:
        values.append(credentials["oauth"].client_secret)
    if not any(map(is_stored_reference, values)):
        return None
    return SecretScope(endpoint.tenant_id, endpoint.partner_id, endpoint.environment)


def decrypt_authentication(public_id: str, stored: dict[str, Any]) -> dict[str, Any]:
    """Decrypt stored credentials and return them as EndpointConfig arguments. Raises EncryptionError."""
    certificate, client, trusted = (
        stored.get(name) for name in ("client_certificate", "oauth", "ca_certificates")
    )
    credentials: dict[str, Any] = {}
    if certificate or trusted:
        key = decrypt_credential(public_id, "key", certificate["sealed"]) if certificate else ""
        credentials["certificates"] = Certificates(
            certificate["certificate"] if certificate else "", key, trusted or ""
        )
    if certificate:
        credentials["certificate_expires_at"] = datetime.fromisoformat(certificate["expires_at"]).timestamp()
    if client:
        secret = decrypt_credential(public_id, "client_secret", client["sealed"])
        options = {name: client.get(name, "") for name in ("scope", "audience", "auth_method")}
        credentials["oauth"] = Client(client["token_url"], client["client_id"], secret, **options)
    if login := stored.get("login"):
        password = decrypt_credential(public_id, "password", login["sealed"])
        credentials["login"] = Login(login["username"] or "", password)
    elif role_arn := stored.get("role_arn"):
        credentials["login"] = Login(role_arn=role_arn, external_id=stored["external_id"])
    return credentials


def get_shape(endpoint: Endpoint, created: float) -> FormatOptions:
    """Return the payload format that an endpoint had when a delivery was created (Unix time)."""
    return _find_format_options(_parse_format_history(endpoint), created)


def _find_format_options(history: Iterable[tuple[float, FormatOptions]], created: float) -> FormatOptions:
    for since, options in history:  # A generator expression would add 5% to a delivery's cost.
        if since < created:
            return options
    return ENVELOPE


def _parse_format_history(endpoint: Any) -> Iterator[tuple[float, FormatOptions]]:
    """Yield the formats, newest first. The latest acknowledgment of personal fields applies to all."""
    history = stored_json.read_formats(endpoint.formats)
    for entry in history:
        # A chat service rejects other formats, so its format also applies to earlier deliveries.
        name = history[0]["format"] if history[0]["format"] in CHAT_FORMATS else entry["format"]
        body_format = get_formats().get(name)
        options = FormatOptions(
            format=name,
            source=entry["source"],
            payload=entry["payload_mode"],
            fields=frozenset(entry["fields"]),
            acknowledged=frozenset(history[0]["acknowledged_fields"]),
            endpoint=_build_info(endpoint) if body_format and body_format.uses_endpoint else NO_ENDPOINT,
            pinned=read_pinned_versions(entry.get("api_version"), entry.get("schema_versions")),
            versioned_schema_url=entry.get("versioned_schema_url") is True,
        )
        yield entry["since"], options


def _build_info(endpoint: Any) -> EndpointInfo:
    return EndpointInfo(endpoint.public_id, endpoint.external_id, stored_json.read_object(endpoint.metadata))


def format_owner(tenant_id: str | None, partner_id: str | None) -> str:
    """Return the scope and ID of an endpoint's owner. Stored external IDs depend on this format."""
    if tenant_id is not None:
        return f"tenant:{tenant_id}"
    return "platform" if partner_id is None else f"partner:{partner_id}"


def _decrypt_keys(endpoint: Any, secrets: list[Any]) -> Iterator[Key]:
    """Decrypt the keys, newest first. An unreadable older key is skipped, so that a rotation fixes it."""
    for index, secret in enumerate(secrets):
        try:
            yield _decrypt_key(endpoint, secret)
        except (EncryptionError, SecretError, SigningError):
            if index == 0:
                raise


def _decrypt_key(endpoint: Any, secret: Any) -> Key:
    text = decrypt_secret(endpoint.public_id, secret.version, secret.sealed)
    schemes, name = tuple(secret.scheme.split()), f"{endpoint.public_id}.{secret.version}"
    until = math.inf if secret.expires_at is None else secret.expires_at.timestamp()
    return Key(SigningKey(schemes, load_key(text), name), until)


def _read_header(endpoint: Any, header: dict[str, str]) -> tuple[str, str]:
    if header.get("secret"):
        return header["name"], decrypt_header(endpoint.public_id, header["name"], header["sealed"])
    return header["name"], header["value"]
