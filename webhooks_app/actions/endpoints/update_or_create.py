"""Create the endpoint with an external ID, or update it if it exists. A repeated call changes nothing."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ... import conf
from ...core.secrets.encryption import EncryptionError
from ...core.signing.keys import encode_stored_key
from ...core.validation import InvalidValue
from ...destinations.encryption import CREDENTIAL_FIELDS, decrypt_credential, decrypt_header, decrypt_secret
from ...exceptions import Conflict, InvalidRequest, NotFound
from ...models import Endpoint, EndpointState
from ..access.actor import WEBHOOKS_MANAGE, Actor, require, require_django_permissions
from ..access.visible import require_event_access
from . import chat, keys
from .declarations import FIELDS, clean_fields, trim_fields
from .fields import ErrorCollector, clean_external_id
from .formats import LATEST, SNAPSHOT
from .owner import GONE, select_sibling_endpoints
from .register import RegistrationResult, build_draft, register_endpoint
from .update import RECIPIENT_FIELDS, UpdateResult, must_verify_new_url, update_endpoint
from .url_verification import is_unverified

STAFF_PERMISSIONS: Final = ("add_endpoint", "change_endpoint", "view_event")
# A call starts again if a concurrent one has created, changed or deleted the endpoint since its lookup.
MAX_TRIES: Final = 10
GONE_WARNING: Final = (
    "The endpoint stays disabled, because its receiver ended it with a 410 response. To receive events "
    "again, set enabled to true."
)


class _Outdated(Exception):
    """The endpoint has changed since it was compared with the requested values."""


def update_or_create_endpoint(actor: Actor, values: Mapping[str, Any]) -> RegistrationResult | UpdateResult:
    """Give these values to the endpoint that has their `external_id`, owner and environment.

    `values` has the fields of `register_endpoint()` and of `update_endpoint()`, whose exceptions apply. An
    update ignores the starting point, secrets and signature schemes, and warns if the keys differ.
    """
    require(actor, WEBHOOKS_MANAGE)
    require_django_permissions(actor, STAFF_PERMISSIONS)
    values = trim_fields(values)
    draft = build_draft(actor, values)
    errors = ErrorCollector()
    external_id = errors.check(clean_external_id, values.get("external_id"))
    errors.raise_if_any()
    if external_id is None:
        raise InvalidRequest([("external_id", "is required")])
    matching = select_sibling_endpoints(draft).filter(external_id=external_id).select_related("state")
    for _ in range(MAX_TRIES):
        if endpoint := matching.first():
            with suppress(_Outdated, NotFound):
                return _update(actor, endpoint, values)
        elif created := _create(actor, values):
            return created
    raise Conflict("other requests keep changing the endpoint", fix="Retry the request.")


def _create(actor: Actor, values: Mapping[str, Any]) -> RegistrationResult | None:
    """Create the endpoint, or return None if a concurrent call has done so."""
    new_values = {name: value for name, value in values.items() if name != "retarget_pending"}
    try:
        return register_endpoint(actor, new_values, may_opt_in=True)
    except InvalidRequest as error:
        if [path for path, _ in error.errors] != ["external_id"]:
            raise
        return None


def _update(actor: Actor, endpoint: Endpoint, values: Mapping[str, Any]) -> UpdateResult:
    # An update checks this only for some changes, so its response would confirm a guess of a secret header.
    require_event_access(actor, endpoint.events)
    if values.get("pull") and not endpoint.pull:
        raise InvalidRequest([("pull", FIELDS["pull"].update_error)])
    changes = {
        name: value
        for name, value in values.items()
        if name in FIELDS and not FIELDS[name].update_error and not _is_in_effect(endpoint, name, values)
    }
    updated = update_endpoint(actor, endpoint, changes, check=partial(_check_unchanged, endpoint))
    warnings = [
        f"`{name}` was ignored, and the endpoint signs with another value. To apply it, rotate the secret."
        for name in _find_ignored_key_options(endpoint, values)
    ]
    stays_gone = endpoint.state.disabled_reason == GONE and "enabled" not in values
    if stays_gone and EndpointState.objects.filter(pk=endpoint.pk, disabled_reason=GONE).exists():
        warnings.append(GONE_WARNING)
    return updated._replace(warnings=[*updated.warnings, *warnings])


def _find_ignored_key_options(endpoint: Endpoint, values: Mapping[str, Any]) -> Iterator[str]:
    """Yield the options that differ from the current keys, which only a rotation can change."""
    for name in ("secret", "existing_secrets", "signing"):
        if values.get(name) is not None and not _matches_current_keys(endpoint, name, values[name]):
            yield name


def _matches_current_keys(endpoint: Endpoint, name: str, value: object) -> bool:
    current = list(endpoint.secrets.filter(expires_at=None))
    schemes = keys.get_current_schemes(current)
    try:
        if name == "signing":
            return set(keys.clean_signing(value)) == set(schemes)
        if name == "secret":
            key = keys.parse_supplied_key(value, schemes)
        else:
            key = keys.parse_existing_secrets(value, schemes)[-1]
        texts = [decrypt_secret(endpoint.public_id, row.version, row.sealed) for row in current]
    except InvalidValue, EncryptionError:
        return False
    return key is not None and encode_stored_key(key) in texts


def _check_unchanged(compared: Endpoint, current: Endpoint, state: EndpointState) -> None:
    if (current.revision, state.disabled_reason) != (compared.revision, compared.state.disabled_reason):
        raise _Outdated


def _is_in_effect(endpoint: Endpoint, name: str, values: Mapping[str, Any]) -> bool:
    """Return whether a value is already in effect, although an update would treat it as a change."""
    value = values[name]
    keeps_url = chat.is_current_url(endpoint, values.get("url", endpoint.url))
    match name, value:
        case "url", _:
            return keeps_url
        case "enabled", True:  # Only a test can enable an endpoint whose URL is not verified.
            return is_unverified(endpoint.state) or (not keeps_url and must_verify_new_url())
        case "api_version", None:  # A new snapshot endpoint is pinned automatically.
            mode: object = values.get("payload_mode", endpoint.payload_mode)
            return mode == SNAPSHOT
        case "api_version", _:  # An update would move the pin whenever a new version is published.
            return value == LATEST and endpoint.api_version is not None
        case "rate_limit", None:
            return chat.has_default_rate(endpoint)
        case "source", None:
            return endpoint.source == conf.current().event_source
        case _, None if FIELDS[name].derive:  # A new endpoint gets a default, and an update would fail.
            return True
    # A new host requires the secrets again.
    return name in RECIPIENT_FIELDS and keeps_url and _has_same_secrets(endpoint, name, value)


def _has_same_secrets(endpoint: Endpoint, name: str, value: object) -> bool:
    """Compare headers or credentials in plain text, because each encryption has another result."""
    decrypt = _decrypt_headers if name == "headers" else _decrypt_credentials
    errors = ErrorCollector()
    cleaned = clean_fields({name: value}, endpoint, errors)[name]
    try:
        errors.raise_if_any()
        return decrypt(endpoint.public_id, cleaned) == decrypt(endpoint.public_id, getattr(endpoint, name))
    except InvalidRequest, EncryptionError:  # The update reports the error, or replaces the secret.
        return False


def _decrypt_headers(public_id: str, headers: Any) -> object:
    return [
        {**header, "sealed": decrypt_header(public_id, header["name"], header["sealed"])}
        if "sealed" in header
        else header
        for header in headers
    ]


def _decrypt_credentials(public_id: str, authentication: Any) -> object:
    parts = dict(authentication or {})
    for part, name in CREDENTIAL_FIELDS.items():
        if part in parts:
            parts[part] = {
                **parts[part],
                "sealed": decrypt_credential(public_id, name, parts[part]["sealed"]),
            }
    return parts
