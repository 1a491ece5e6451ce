"""Load and decrypt the configuration that is needed to send to an endpoint."""

import math
import os
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime
from json import loads
from typing import Any, Final, NamedTuple

from django.db import connections

from ..core.batches import BATCH_FORMATS, BatchOptions, read_batch_options
from ..core.chat.responses import ChatTarget, find_chat_target
from ..core.chat.urls import find_url_tokens, is_masked, request_confirmation
from ..core.events.versions import read_pinned_versions
from ..core.extensions import NO_ENDPOINT, EndpointInfo
from ..core.formats import ENVELOPE, FormatOptions
from ..core.formats.chat import CHAT_FORMATS
from ..core.http.headers import is_secret
from ..core.json import stored_json
from ..core.retries.policies import Policy
from ..core.secrets.encryption import EncryptionError
from ..core.secrets.references import SecretScope, is_stored_reference
from ..core.signing import KEY_CLASSES, SigningError, SigningKey
from ..core.signing.keys import RANDOM_BYTES, SecretError
from ..db.dialect import get_dialect
from ..db.transactions import fetch_rows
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
    """A signing key and the Unix time at which it expires (`until`), which is infinite if it never does."""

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


class ConfigVersion(NamedTuple):
    """Identifies one version of one endpoint.

    The primary key and the revision do not, because a database that has lost commits assigns them again.
    """

    public_id: str
    revision: int
    updated_at: datetime | None


@dataclass(frozen=True, slots=True)
class EndpointConfig:
    """One revision of an endpoint with its secrets decrypted.

    The revision is a counter that increases when the endpoint's configuration changes. If the configuration
    is unusable, `error_code` is the error code with which attempts fail.
    """

    public_id: str
    revision: int
    url: str
    method: str
    policy: Policy
    keys: tuple[Key, ...] = field(repr=False)
    headers: tuple[tuple[str, str], ...] = field(repr=False)
    # The decrypted values of the secret headers and URL tokens. They are redacted from stored responses.
    secret_values: tuple[str, ...] = field(default=(), repr=False)
    error_code: str = ""
    # The history of payload formats, newest first, each with the Unix time at which it took effect.
    format_history: tuple[tuple[float, FormatOptions], ...] = ()
    # The endpoint owner: `tenant:ID`, `partner:ID` or `platform`. Limits on shared resources, such as
    # threads, apply per owner. A tenant's endpoint counts toward that tenant, even if a partner or an
    # operator created it.
    owner: str = ""
    certificates: Certificates | None = None
    # The Unix time at which the client certificate expires.
    certificate_expires_at: float = math.inf
    oauth: Client | None = None
    login: Login = field(default_factory=Login)
    # Set only if some secrets are references to an external store. In that case, call
    # `references.resolve_config()` to look them up before sending.
    secret_scope: SecretScope | None = None
    info: EndpointInfo = NO_ENDPOINT
    # The real URL, if it contains a token that is hidden in `url`, as with chat services.
    secret_url: str = field(default="", repr=False)
    chat: ChatTarget | None = None
    # Set if this HTTP endpoint receives arrays of events.
    batch: BatchOptions | None = None
    updated_at: datetime | None = None

    @property
    def version(self) -> ConfigVersion:
        """The version of the endpoint that this configuration was read from."""
        return ConfigVersion(self.public_id, self.revision, self.updated_at)

    @property
    def is_http(self) -> bool:
        """Whether this is an HTTP endpoint."""
        return self.url.startswith("http")

    @property
    def display_url(self) -> str:
        """The truncated URL to store with attempts. HTTP query strings can be secret and are removed."""
        return (self.url.partition("?")[0] if self.is_http else self.url)[:MAX_STORED_URL_LENGTH]

    def format_options_at(self, created_at: float) -> FormatOptions:
        """Return the payload format that was in effect when a delivery was created (Unix time)."""
        return _find_format_options(self.format_history, created_at)

    def with_max_timeout(self, seconds: float) -> EndpointConfig:
        """Return a copy whose timeouts do not exceed `seconds`."""
        return replace(self, policy=self.policy.with_max_timeout(seconds))

    def with_invalid_keys(self) -> EndpointConfig:
        """Return a copy with random signing keys, to test that the receiver rejects invalid signatures."""
        keys = (
            replace(key.signing, key=KEY_CLASSES[key_type].from_random_bytes(os.urandom(RANDOM_BYTES)))
            for key in self.keys
            for key_type in group_by_key_type(key.signing.schemes)
        )
        return replace(self, keys=tuple(Key(key, math.inf) for key in keys))

    def signing_keys(self, now: float) -> list[SigningKey]:
        """Return the keys that are valid at a Unix time, newest first."""
        return [key.signing for key in self.keys if key.until > now]


# Rows are read as named tuples. With 10,000 endpoints, model instances add a third to a delivery's cost.
class _EndpointRow(NamedTuple):
    id: int
    public_id: str
    revision: int
    updated_at: datetime
    url: str
    method: str
    policy: str
    tenant_id: str | None
    partner_id: str | None
    environment: str
    external_id: str | None
    sealed_url: str | None
    policy_overrides: Any
    headers: Any
    formats: Any
    authentication: Any
    metadata: Any
    batch: Any


class _SecretRow(NamedTuple):
    version: int
    scheme: str
    sealed: str
    expires_at: datetime | None


_AnyEndpoint = Endpoint | _EndpointRow
_JSON_FIELDS: Final = frozenset(
    {"policy_overrides", "headers", "formats", "authentication", "metadata", "batch"}
)
# Every pull runs this query, and the ORM would take longer to build it than the database takes to run it.
# The join repeats the IDs, or a plan that was made while the tables were small would read all secrets.
_READ_CONFIGS: Final = f"""
    SELECT
        {", ".join(f"e.{name}" for name in _EndpointRow._fields)},
        s.version,
        s.scheme,
        s.sealed,
        s.expires_at
    FROM webhooks_app_endpoint e
    LEFT JOIN webhooks_app_endpointsecret s ON s.endpoint_id = e.id AND s.endpoint_id IN %(ids)s
    WHERE e.id IN %(ids)s
"""


def load_configs(delivery_alias: str, endpoint_ids: Collection[int]) -> dict[int, EndpointConfig]:
    """Load endpoints and their secrets in one query. IDs that no longer exist are omitted."""
    rows = fetch_rows(delivery_alias, _READ_CONFIGS, {"ids": endpoint_ids})
    dialect = get_dialect(connections[delivery_alias])
    secrets: dict[tuple[Any, ...], list[_SecretRow]] = {}
    for *columns, version, scheme, sealed, expires_at in rows:
        endpoint_secrets = secrets.setdefault(tuple(columns), [])
        if version is not None:
            endpoint_secrets.append(_SecretRow(version, scheme, sealed, dialect.parse_datetime(expires_at)))
    configs = {}
    for endpoint_columns, endpoint_secrets in secrets.items():
        endpoint = _parse_endpoint(endpoint_columns)
        configs[endpoint.id] = _build_config(endpoint, sorted(endpoint_secrets, reverse=True))
    return configs


def _parse_endpoint(columns: Iterable[Any]) -> _EndpointRow:
    return _EndpointRow._make(
        loads(value) if name in _JSON_FIELDS and value is not None else value
        for name, value in zip(_EndpointRow._fields, columns, strict=True)
    )


def load_config(endpoint: Endpoint) -> EndpointConfig:
    """Load the secrets of an endpoint that is already in memory, in one query."""
    return _build_config(endpoint, _load_secrets(endpoint))


def load_keys(endpoint: Endpoint, now: datetime) -> list[SigningKey]:
    """Load only an endpoint's currently valid signing keys, newest first."""
    keys = _decrypt_keys(endpoint, _load_secrets(endpoint))
    return [key.signing for key in keys if key.until > now.timestamp()]


def _load_secrets(endpoint: Endpoint) -> list[_SecretRow]:
    rows = EndpointSecret.objects.filter(endpoint_id=endpoint.pk).order_by("-version")
    return list(map(_SecretRow._make, rows.values_list(*_SecretRow._fields)))


def _build_config(endpoint: _AnyEndpoint, secrets: list[_SecretRow]) -> EndpointConfig:
    keys: tuple[Key, ...] = ()
    headers: tuple[tuple[str, str], ...] = ()
    secret_values: tuple[str, ...] = ()
    credentials: dict[str, Any] = {}
    error_code = ""
    try:
        keys = tuple(_decrypt_keys(endpoint, secrets))
        headers = tuple(_read_header(endpoint, header) for header in endpoint.headers)
        secret_values = tuple(
            value
            for (name, value), header in zip(headers, endpoint.headers, strict=True)
            if is_secret(name, header.get("secret"))
        )
        if endpoint.authentication:
            credentials = decrypt_authentication(endpoint.public_id, endpoint.authentication)
        # `sealed_url` is the encrypted real URL. It is ignored unless `url` is masked, because a stored
        # row can have a new `url` beside an outdated `sealed_url`.
        if endpoint.sealed_url and is_masked(endpoint.url):
            url = decrypt_credential(endpoint.public_id, "url", endpoint.sealed_url)
            credentials["secret_url"] = request_confirmation(url)
            secret_values += find_url_tokens(url)
    except EncryptionError, SecretError, SigningError:
        error_code = "secret_unavailable"
    except AttributeError, KeyError, TypeError, ValueError:
        error_code = "invalid_url"  # Malformed stored JSON must affect only this endpoint.
    batch = read_batch_options(endpoint.batch) if endpoint.url.startswith("http") else None
    format_history = tuple(_parse_format_history(endpoint))
    format_name = _find_format_options(format_history, math.inf).format
    return EndpointConfig(
        public_id=endpoint.public_id,
        revision=endpoint.revision,
        updated_at=endpoint.updated_at,
        url=endpoint.url,
        method=endpoint.method,
        policy=get_endpoint_policy(endpoint),
        keys=keys,
        headers=headers,
        secret_values=secret_values,
        error_code=error_code or ("" if keys else "secret_unavailable"),
        format_history=format_history,
        chat=find_chat_target(credentials.get("secret_url", endpoint.url), format_name),
        batch=batch,
        owner=format_owner(endpoint.tenant_id, endpoint.partner_id),
        info=_build_info(endpoint),
        secret_scope=_get_secret_scope(endpoint, keys, secret_values, credentials),
        **credentials,
    )


def _get_secret_scope(
    endpoint: _AnyEndpoint, keys: Iterable[Key], secret_headers: Iterable[str], credentials: dict[str, Any]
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
    certificate, oauth_client, ca_certificates = (
        stored.get(name) for name in ("client_certificate", "oauth", "ca_certificates")
    )
    credentials: dict[str, Any] = {}
    if certificate or ca_certificates:
        key = decrypt_credential(public_id, "key", certificate["sealed"]) if certificate else ""
        credentials["certificates"] = Certificates(
            certificate["certificate"] if certificate else "", key, ca_certificates or ""
        )
    if certificate:
        credentials["certificate_expires_at"] = datetime.fromisoformat(certificate["expires_at"]).timestamp()
    if oauth_client:
        secret = decrypt_credential(public_id, "client_secret", oauth_client["sealed"])
        names = ("scope", "audience", "resource", "auth_method")
        options = {name: oauth_client.get(name, "") for name in names}
        credentials["oauth"] = Client(oauth_client["token_url"], oauth_client["client_id"], secret, **options)
    if login := stored.get("login"):
        password = decrypt_credential(public_id, "password", login["sealed"])
        credentials["login"] = Login(login["username"] or "", password)
    elif role_arn := stored.get("role_arn"):
        credentials["login"] = Login(role_arn=role_arn, external_id=stored["external_id"])
    return credentials


def _find_format_options(history: Iterable[tuple[float, FormatOptions]], created_at: float) -> FormatOptions:
    for since, options in history:  # A generator expression would add 5% to a delivery's cost.
        if since < created_at:
            return options
    return ENVELOPE


def _parse_format_history(endpoint: _AnyEndpoint) -> Iterator[tuple[float, FormatOptions]]:
    """Yield each format that the endpoint has had, newest first, with the Unix time when it took effect.

    Every format uses the endpoint's current `acknowledged_fields`, the personal fields that it may receive.
    """
    history = stored_json.read_formats(endpoint.formats)
    for entry in history:
        # If the current format is a chat format, it also applies to deliveries that were created earlier,
        # because a chat service rejects all other formats.
        name = history[0]["format"] if history[0]["format"] in CHAT_FORMATS else entry["format"]
        source = entry["source"]
        # Likewise, an old event can be replayed to an endpoint that has since started to expect arrays.
        if endpoint.batch and name not in BATCH_FORMATS:
            name = history[0]["format"]
            source = history[0]["source"]
        body_format = get_formats().get(name)
        options = FormatOptions(
            format=name,
            source=source,
            payload=entry["payload_mode"],
            fields=frozenset(entry["fields"]),
            acknowledged=frozenset(history[0]["acknowledged_fields"]),
            endpoint=_build_info(endpoint) if body_format and body_format.uses_endpoint else NO_ENDPOINT,
            pinned=read_pinned_versions(entry),
            versioned_schema_url=entry.get("versioned_schema_url") is True,
        )
        yield entry["since"], options


def _build_info(endpoint: _AnyEndpoint) -> EndpointInfo:
    return EndpointInfo(endpoint.public_id, endpoint.external_id, stored_json.read_object(endpoint.metadata))


def format_owner(tenant_id: str | None, partner_id: str | None) -> str:
    """Return an endpoint's owner as `tenant:ID`, `partner:ID` or `platform`.

    Do not change this format. The external IDs of AWS IAM roles depend on it, and those IDs are already
    stored.
    """
    if tenant_id is not None:
        return f"tenant:{tenant_id}"
    return "platform" if partner_id is None else f"partner:{partner_id}"


def _decrypt_keys(endpoint: _AnyEndpoint, secrets: list[_SecretRow]) -> Iterator[Key]:
    """Decrypt the signing keys, newest first.

    Only the newest key must be readable. Unreadable older keys are skipped, so that rotating the secret
    repairs an endpoint whose key cannot be decrypted.
    """
    for index, secret in enumerate(secrets):
        try:
            yield _decrypt_key(endpoint, secret)
        except EncryptionError, SecretError, SigningError:
            if index == 0:
                raise


def _decrypt_key(endpoint: _AnyEndpoint, secret: _SecretRow) -> Key:
    text = decrypt_secret(endpoint.public_id, secret.version, secret.sealed)
    schemes, name = tuple(secret.scheme.split()), f"{endpoint.public_id}.{secret.version}"
    until = math.inf if secret.expires_at is None else secret.expires_at.timestamp()
    return Key(SigningKey(schemes, load_key(text), name), until)


def _read_header(endpoint: _AnyEndpoint, header: dict[str, str]) -> tuple[str, str]:
    if header.get("secret"):
        return header["name"], decrypt_header(endpoint.public_id, header["name"], header["sealed"])
    return header["name"], header["value"]
