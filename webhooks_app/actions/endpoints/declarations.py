"""Declare each field of an endpoint, with the rules that all interfaces share.

See "Add an endpoint option" in docs/contributing/recipes.md.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from ... import conf
from ...core.batches import clean_batch
from ...core.events.envelope import format_timestamp
from ...core.filters.conditions import clean_filter
from ...core.matching.channels import clean_channels
from ...core.matching.debounce import clean_debounce
from ...core.matching.subscriptions import FIFO
from ...core.retries.policies import Policy
from ...core.text import cells
from ...destinations.kinds import HTTPS, get_destination_type, uses_key_file
from ...models import Endpoint
from . import fields, formats, versions
from .authentication import clean_authentication, normalize_key_file
from .chat import choose_chat_format
from .fields import ErrorCollector
from .headers import clean_headers, get_header_names
from .owner import clean_dead_letter_to
from .pull import clean_pull
from .roles import attach_external_id
from .trimming import trim_value

Values = Mapping[str, Any]


@dataclass(frozen=True, kw_only=True)
class Field:
    """The rules for one field. The actions themselves validate and store a field that has no validator.

    Attributes:
        parse: Converts a value in an imported file. It is None if a new endpoint cannot have the field.
        clean: Returns the value to store, or raises InvalidValue.
        clean_for: Like `clean`, for a rule that depends on the endpoint, which is its first argument.
        default: The value for a new endpoint if the field is omitted.
        derive: Replaces None for a new endpoint. It receives the values, with earlier fields already derived.
        is_trimmed: Whether whitespace and invisible characters around the field's strings are removed.
        audit: Returns the audit log's form of a changed value. If it is None, only the name is logged.
        erase: Returns what remains of the value when the endpoint is deleted. If it is None, all remains.
        update_error: Why an update cannot change the field, if it cannot.
    """

    parse: Callable[[object], Any] | None
    clean: Callable[[Any], Any] | None = None
    clean_for: Callable[[Endpoint, Any], Any] | None = None
    default: Any = None
    derive: Callable[[Values], Any] | None = None
    is_trimmed: bool = True
    audit: Callable[[Any], Any] | None = lambda value: value
    erase: Callable[[Any], Any] | None = None
    update_error: str = ""


def get_base_policy(values: Values) -> Policy:
    """Return the policy that supplies the defaults. An invalid name is reported by its validator."""
    name = values["policy"]
    policies = conf.policies()
    return policies[name if isinstance(name, str) and name in policies else conf.current().DEFAULT_POLICY]


def _derive_format(values: Values) -> str:
    url = values["url"] if isinstance(values["url"], str) else ""
    if url and get_destination_type(url) != HTTPS:
        return "cloudevents"
    return choose_chat_format(url) or get_base_policy(values).default_format


def _clean_authentication(endpoint: Endpoint, value: object) -> dict[str, Any] | None:
    cleaned = clean_authentication(endpoint.public_id, value, endpoint.authentication)
    return attach_external_id(endpoint, cleaned)


_FIXED: Final = "cannot be changed; register another endpoint"
_ROTATE: Final = "cannot be changed by an update; rotate the secret instead"

# Tenant, partner and identity IDs are not trimmed, because "acme " and "acme" can be different tenants. The
# audit log omits secrets and free text.
FIELDS: Final[Mapping[str, Field]] = {
    "url": Field(parse=cells.parse_url, erase=lambda url: url.partition("?")[0]),
    "pull": Field(parse=cells.parse_boolean, clean=clean_pull, default=False, update_error=_FIXED),
    "tenant_id": Field(parse=cells.parse_id, is_trimmed=False, update_error=_FIXED),
    "partner_id": Field(parse=cells.parse_id, is_trimmed=False, update_error=_FIXED),
    "environment": Field(parse=cells.parse_lowercase, update_error=_FIXED),
    "events": Field(parse=cells.parse_names, clean=fields.clean_events, erase=lambda _: []),
    "identity_ids": Field(
        parse=cells.parse_list,
        clean=fields.clean_identity_ids,
        is_trimmed=False,
        audit=None,
        erase=lambda _: [],
    ),
    "channels": Field(
        parse=cells.parse_list, clean=clean_channels, is_trimmed=False, audit=None, erase=lambda _: None
    ),
    "filter": Field(
        parse=cells.parse_json, clean=clean_filter, is_trimmed=False, audit=None, erase=lambda _: None
    ),
    "description": Field(
        parse=cells.parse_text, clean=fields.clean_description, is_trimmed=False, audit=None
    ),
    "external_id": Field(parse=cells.parse_id, clean=fields.clean_external_id),
    "metadata": Field(
        parse=cells.parse_json,
        clean=fields.clean_metadata,
        is_trimmed=False,
        audit=None,
        erase=lambda _: None,
    ),
    "method": Field(parse=cells.parse_uppercase, clean=fields.clean_method, default="POST"),
    "policy": Field(
        parse=cells.parse_text, clean=fields.clean_policy, derive=lambda _: conf.current().DEFAULT_POLICY
    ),
    # `clean_fields()` validates the overrides against the policy.
    "policy_overrides": Field(parse=cells.parse_json, clean=lambda value: value, is_trimmed=False),
    "ordering": Field(
        parse=cells.parse_lowercase,
        clean=fields.clean_ordering,
        derive=lambda values: get_base_policy(values).default_ordering,
    ),
    "max_in_flight": Field(
        parse=cells.parse_integer,
        clean=fields.clean_max_in_flight,
        derive=lambda values: (
            1 if values["ordering"] == FIFO else get_base_policy(values).default_max_in_flight
        ),
    ),
    "min_in_flight": Field(parse=cells.parse_integer, clean=fields.clean_min_in_flight),
    "rate_limit": Field(parse=cells.parse_json, clean=fields.clean_rate_limit),
    "debounce": Field(parse=cells.parse_json, clean=clean_debounce),
    "batch": Field(parse=cells.parse_json, clean=clean_batch),
    "expires_at": Field(
        parse=cells.parse_datetime,
        clean=fields.clean_expires_at,
        audit=lambda time: time and format_timestamp(time),
    ),
    "receipts": Field(parse=cells.parse_boolean, clean=fields.clean_receipts, default=False),
    "format": Field(parse=cells.parse_text, clean=formats.clean_format, derive=_derive_format),
    "api_version": Field(parse=cells.parse_text, clean=formats.clean_api_version),
    "event_versions": Field(parse=cells.parse_json, clean=versions.clean_event_versions),
    "source": Field(parse=cells.parse_text, clean=formats.clean_source),
    "payload_mode": Field(
        parse=cells.parse_lowercase, clean=formats.clean_payload_mode, default=formats.THIN
    ),
    "fields": Field(
        parse=cells.parse_list, clean=partial(formats.clean_paths, "fields", formats.MAX_FIELDS), default=()
    ),
    "acknowledged_fields": Field(
        parse=None, clean=partial(formats.clean_paths, "acknowledged_fields", formats.MAX_ACKNOWLEDGED)
    ),
    "headers": Field(
        parse=cells.parse_headers,
        clean_for=clean_headers,
        default=(),
        audit=get_header_names,
        erase=lambda _: [],
    ),
    "authentication": Field(
        parse=cells.parse_credentials, clean_for=_clean_authentication, audit=None, erase=lambda _: None
    ),
    "dead_letter_to": Field(parse=cells.parse_text, clean_for=clean_dead_letter_to),
    "enabled": Field(parse=cells.parse_boolean, default=True),
    "secret": Field(parse=cells.parse_secret, update_error=_ROTATE),
    # Receivers already depend on these secrets, so they are used exactly as they are.
    "existing_secrets": Field(parse=cells.parse_secrets, is_trimmed=False, update_error=_ROTATE),
    "signing": Field(
        parse=cells.parse_names,
        update_error="cannot be changed by an update; pass it when you rotate the secret",
    ),
    "earliest": Field(
        parse=cells.parse_boolean, default=False, update_error="cannot be changed; start a recovery instead"
    ),
    "retarget_pending": Field(parse=None),
}
CREATION_FIELDS: Final = {name: field for name, field in FIELDS.items() if field.parse}


def trim_fields(values: Values) -> dict[str, Any]:
    """Return the values with their strings trimmed, except where whitespace can be significant."""
    return {
        name: trim_value(value) if name in FIELDS and FIELDS[name].is_trimmed else value
        for name, value in values.items()
    }


def derive_defaults(values: Values) -> dict[str, Any]:
    """Replace None in a new endpoint's values with the defaults for its policy and destination type."""
    result = dict(values)
    for name, field in CREATION_FIELDS.items():
        if field.derive and result[name] is None:
            result[name] = field.derive(result)
    return result


def clean_fields(values: Values, endpoint: Endpoint, errors: ErrorCollector) -> dict[str, Any]:
    """Validate the fields that have a validator, and return the values to store.

    An invalid field adds an error and has the value None. The values must be consistent with `endpoint`.
    """
    values = _apply_key_file(values, endpoint, errors)
    cleaned = {}
    for name, field in FIELDS.items():
        if name in values and field.clean:
            cleaned[name] = errors.check(field.clean, values[name])
        elif name in values and field.clean_for:
            cleaned[name] = errors.check(field.clean_for, endpoint, values[name])
    errors.check(formats.check_api_version, cleaned, endpoint)
    _select_version_changes(cleaned, endpoint, errors)
    if cleaned.keys() & {"policy", "policy_overrides"}:
        policy = (
            cleaned["policy"] if "policy" in cleaned else errors.check(fields.clean_policy, endpoint.policy)
        )
        overrides = cleaned.get("policy_overrides", endpoint.policy_overrides)
        cleaned["policy_overrides"] = policy and errors.check(
            fields.clean_policy_overrides, overrides, policy, endpoint.policy_overrides
        )
    if cleaned.keys() & {"ordering", "max_in_flight"}:
        max_in_flight = cleaned.get("max_in_flight", endpoint.max_in_flight) or 0
        if cleaned.get("ordering", endpoint.ordering) == FIFO and max_in_flight > 1:
            errors.add(
                "max_in_flight", "must be 1 when ordering is fifo; set it to 1 or choose another ordering"
            )
    if cleaned.keys() & {"min_in_flight", "max_in_flight"}:
        _check_min_in_flight(cleaned, endpoint, errors)
    return cleaned


def _select_version_changes(cleaned: dict[str, Any], endpoint: Endpoint, errors: ErrorCollector) -> None:
    """Keep only the `event_versions` that change something, and remove the field if there are none."""
    chosen = cleaned.pop(versions.FIELD, None) or {}
    api_version = cleaned.get("api_version", endpoint.api_version)
    if changes := errors.check(versions.select_changes, chosen, api_version, endpoint):
        cleaned[versions.FIELD] = changes


def _check_min_in_flight(cleaned: Values, endpoint: Endpoint, errors: ErrorCollector) -> None:
    minimum = cleaned.get("min_in_flight", endpoint.min_in_flight)
    maximum = cleaned.get("max_in_flight", endpoint.max_in_flight)
    if minimum is None or maximum is None or minimum <= maximum:
        return
    if "min_in_flight" in cleaned and cleaned.get("ordering", endpoint.ordering) == FIFO:
        errors.add("min_in_flight", "must be 1 or unset when ordering is fifo")
    elif "min_in_flight" in cleaned:
        errors.add("min_in_flight", f"must not exceed the maximum of {maximum} concurrent requests")
    else:
        errors.add("max_in_flight", f"must not be below the minimum of {minimum} concurrent requests")


def _apply_key_file(values: Values, endpoint: Endpoint, errors: ErrorCollector) -> Values:
    """Require a key file if the endpoint's URL needs one, and return the values with the file normalized."""
    url = values.get("url", endpoint.url)
    if not (values.keys() & {"url", "authentication"} and isinstance(url, str) and uses_key_file(url)):
        return values
    stored = endpoint.authentication
    authentication = errors.check(normalize_key_file, values.get("authentication", stored), stored)
    return {**values, "authentication": authentication} if "authentication" in values else values


def build_audit_details(columns: Values) -> dict[str, Any]:
    """Return the names of the changed fields, and the new values that the audit log can hold."""
    values = {name: audit(value) for name, value in columns.items() if (audit := FIELDS[name].audit)}
    return {"fields": sorted(columns), **values}


def erase_fields(endpoint: Endpoint) -> dict[str, Any]:
    """Return the column values that remove a deleted endpoint's secrets and subscriptions."""
    return {name: field.erase(getattr(endpoint, name)) for name, field in FIELDS.items() if field.erase}
