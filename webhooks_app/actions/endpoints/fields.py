"""Validate endpoint fields, collecting the errors so that one response can report all of them."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, TypeVar

from ... import conf
from ...core.channels import clean_channels
from ...core.filters import clean_filter
from ...core.headers import CustomHeader, check_custom_headers, is_secret
from ...core.ids import stringify_id
from ...core.matching import FIFO, NONE, ORDERINGS, check_patterns
from ...core.overrides import MAX_IN_FLIGHT, apply_overrides
from ...core.policies import Policy
from ...core.rate import parse_rate
from ...core.secret_references import contains_reference
from ...core.validation import InvalidValue, check_choice
from ...db import transactions
from ...destinations.encryption import encrypt_header
from ...exceptions import InvalidRequest
from ...models import Endpoint
from . import formats
from .authentication import clean_authentication
from .references import clean_secret
from .roles import attach_external_id

T = TypeVar("T")


class ErrorCollector:
    """Collects validation errors.

    Use it to run several validators and then report all of their errors in one InvalidRequest.
    """

    def __init__(self) -> None:
        self._errors: list[tuple[str, str]] = []

    def add(self, path: str, message: str) -> None:
        """Add an error for the field at `path`."""
        self._errors.append((path, message))

    def check(self, rule: Callable[..., T], *arguments: Any) -> T | None:
        """Return `rule(*arguments)`. If it raises a validation error, collect the error and return None."""
        try:
            return rule(*arguments)
        except InvalidRequest as error:
            self._errors += error.errors
        except InvalidValue as error:
            self.add(error.path, error.message)
        return None

    def raise_if_any(self) -> None:
        """Raise InvalidRequest if any errors were collected."""
        if self._errors:
            raise InvalidRequest(self._errors)


StoredHeader = Mapping[str, Any]

# Used during validation in place of a secret header's value that the request leaves unchanged.
_PLACEHOLDER_VALUE = "kept"


def clean_headers(
    endpoint_public_id: str, data: object, stored: Iterable[StoredHeader] = ()
) -> list[dict[str, Any]]:
    """Validate custom headers and return the list to store.

    If a secret header has no value in `data`, it keeps the value of the stored header with the same name. To
    remove the `secret` flag, the caller must supply a new value, so a stored secret can never become
    readable.

    Raise InvalidValue with a path such as `headers/0/value`. Messages never contain a header value.
    """
    stored = list(stored)
    stored_secrets = _index_secret_headers(stored)
    checked = check_custom_headers(_add_placeholders(data, stored_secrets), get_header_names(stored))
    items: Sequence[StoredHeader] = data  # type: ignore[assignment]
    return [
        _build_header_entry(
            endpoint_public_id, item, _mark_secret_if_reference(index, item, header), stored_secrets
        )
        for index, (item, header) in enumerate(zip(items, checked, strict=True))
    ]


def _mark_secret_if_reference(index: int, item: StoredHeader, header: CustomHeader) -> CustomHeader:
    """Return the header, marked as secret if its value contains a secret reference.

    The value is treated as literal text instead if the caller passed `"secret": false`, or if the header is
    not secret and SECRET_RESOLVER is not set.
    """
    if not contains_reference(header.value):
        return header
    if not header.secret and ("secret" in item or conf.current().SECRET_RESOLVER is None):
        return header
    value = clean_secret(f"headers/{index}/value", header.value, allow_prefix=True)
    return CustomHeader(header.name, value, secret=True)


def check_headers_resubmitted(
    changes: Mapping[str, Any], stored: Iterable[StoredHeader], errors: ErrorCollector
) -> None:
    """Add an error for each secret header that would keep its value when the URL's origin changes.

    Otherwise a user who can edit an endpoint could read its secrets by sending them to their own server.
    """
    stored_secrets = _index_secret_headers(stored)
    if "headers" not in changes:
        for entry in stored_secrets.values():
            errors.add(
                "headers",
                f"the stored value of {entry['name']} is not sent to another host; "
                "include `headers` in this request, and either give this header a new value or leave it out",
            )
    elif isinstance(changes["headers"], list | tuple):
        for index, item in enumerate(changes["headers"]):
            if _keeps_stored_value(item, stored_secrets):
                message = f"is required: the stored value of {item['name']} is not sent to another host"
                errors.add(f"headers/{index}/value", message)


def get_header_names(stored: Iterable[StoredHeader]) -> list[str]:
    """Return the names of stored headers, which are safe to include in the audit log."""
    return [entry["name"] for entry in stored]


def redact_headers(stored: Iterable[StoredHeader]) -> list[dict[str, Any]]:
    """Return stored headers for display. Secret values are omitted, whether or not they are encrypted."""
    return [
        {"name": entry["name"], "secret": True}
        if is_secret_header(entry)
        else {"name": entry["name"], "value": entry.get("value"), "secret": False}
        for entry in stored
    ]


def is_secret_header(entry: StoredHeader) -> bool:
    """Return whether a stored header's value must be hidden."""
    return is_secret(entry["name"], entry.get("secret"))


def build_secret_header(endpoint_public_id: str, name: str, value: str) -> dict[str, Any]:
    """Return the entry to store for a secret header. Its key `sealed` holds the encrypted value."""
    return {"name": name, "secret": True, "sealed": encrypt_header(endpoint_public_id, name, value)}


def _index_secret_headers(stored: Iterable[StoredHeader]) -> dict[str, StoredHeader]:
    return {entry["name"].lower(): entry for entry in stored if is_secret_header(entry)}


def _add_placeholders(data: object, stored_secrets: Mapping[str, StoredHeader]) -> object:
    """Add a placeholder to headers that keep their stored value, so that they pass validation."""
    if not isinstance(data, list | tuple):
        return data
    return [
        {**item, "value": _PLACEHOLDER_VALUE} if _keeps_stored_value(item, stored_secrets) else item
        for item in data
    ]


def _keeps_stored_value(item: object, stored_secrets: Mapping[str, StoredHeader]) -> bool:
    return (
        isinstance(item, Mapping)
        and item.get("secret") is True
        and "value" not in item
        and str(item.get("name")).lower() in stored_secrets
    )


def _build_header_entry(
    endpoint_public_id: str,
    item: StoredHeader,
    header: CustomHeader,
    stored_secrets: Mapping[str, StoredHeader],
) -> dict[str, Any]:
    if not header.secret:
        # A name such as `Authorization` makes a header secret by default, so store the caller's override.
        flag = {"secret": False} if is_secret(header.name) else {}
        return {"name": header.name, "value": header.value, **flag}
    previous = {} if "value" in item else stored_secrets[header.name.lower()]
    if "sealed" in previous:
        return {"name": header.name, "secret": True, "sealed": previous["sealed"]}
    # A stored secret value that is still plain text is encrypted now.
    return build_secret_header(endpoint_public_id, header.name, previous.get("value", header.value))


def clean_policy(name: object, overrides: object) -> tuple[str, dict[str, Any]]:
    """Validate a policy name together with its overrides, and return the name and the overrides."""
    policies = conf.policies()
    name = check_choice("policy", name, tuple(policies))
    data = {} if overrides is None else overrides
    try:
        apply_overrides(policies[name], data, conf.current().POLICY_BOUNDS)  # type: ignore[arg-type]
    except InvalidValue as error:
        path = f"policy_overrides/{error.path}" if error.path else "policy_overrides"
        raise InvalidValue(path, error.message) from None
    return name, dict(data)  # type: ignore[call-overload]


def clean_ordering(value: object) -> str:
    """Validate the ordering mode, which is `none`, `fifo` or `subject`."""
    return check_choice("ordering", value, ORDERINGS)


def clean_max_in_flight(value: object) -> int:
    """Validate the maximum number of concurrent requests."""
    if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= MAX_IN_FLIGHT:
        raise InvalidValue("max_in_flight", f"must be a whole number from 1 to {MAX_IN_FLIGHT}")
    return value


def clean_rate_limit(value: object) -> dict[str, Any] | None:
    """Validate a rate limit and fill in its default burst. None means no limit."""
    try:
        rate = parse_rate(value)
    except InvalidValue as error:
        raise InvalidValue(
            f"rate_limit/{error.path}" if error.path else "rate_limit", error.message
        ) from None
    return None if rate is None else {"burst": rate.burst, **value}  # type: ignore[dict-item]


def apply_defaults(data: Mapping[str, Any], *, is_broker: bool) -> dict[str, Any]:
    """Replace None in a new endpoint's fields with the defaults for its policy and destination type."""
    base_policy: Policy | None = (
        conf.policies().get(data["policy"]) if isinstance(data["policy"], str) else None
    )
    values = dict(data)
    if values["format"] is None and is_broker:
        values["format"] = "cloudevents"
    if values["ordering"] is None:
        values["ordering"] = base_policy.default_ordering if base_policy else NONE
    if values["max_in_flight"] is None:
        default_limit = base_policy.default_max_in_flight if base_policy else 1
        values["max_in_flight"] = 1 if values["ordering"] == FIFO else default_limit
    for name, default in (("format", "envelope"), ("signing", ("v1",))):
        if values[name] is None:
            values[name] = getattr(base_policy, f"default_{name}") if base_policy else default
    return values


def check_fifo_concurrency(columns: Mapping[str, Any], errors: ErrorCollector) -> None:
    """Add an error if FIFO ordering is combined with concurrent requests, which cannot preserve order."""
    if columns["ordering"] == FIFO and (columns["max_in_flight"] or 0) > 1:
        errors.add("max_in_flight", "must be 1 when ordering is fifo; set it to 1 or choose another ordering")


METHODS = ("POST", "PUT", "PATCH")
ENVIRONMENTS = ("live", "test")
MAX_IDENTITIES = 1_000
MAX_ID_LENGTH = 128
MAX_DESCRIPTION_LENGTH = 500
MAX_EXTERNAL_ID_LENGTH = 256
MAX_METADATA_LENGTH = 4_096


def clean_text(path: str, value: object, *, at_most: int, at_least: int = 1) -> str:
    """Validate a string's length, and check that every supported database can store it."""
    if not isinstance(value, str):
        raise InvalidValue(path, "must be text")
    if not at_least <= len(value) <= at_most:
        raise InvalidValue(path, f"must have {at_least} to {at_most} characters")
    if "\x00" in value or any("\ud800" <= character <= "\udfff" for character in value):
        raise InvalidValue(path, "must not contain NUL characters or unpaired surrogates")
    return value


def clean_events(value: object) -> list[str]:
    """Validate the event patterns. An empty list matches no events."""
    patterns: Any = value
    check_patterns(patterns)
    return list(patterns)


def clean_identity_ids(value: object) -> list[str] | None:
    """Validate the IDs of the identities (users or accounts within a tenant) whose events are sent.

    None matches all events. An empty list matches no events.
    """
    if value is None:
        return None
    if not isinstance(value, list | tuple):
        raise InvalidValue("identity_ids", 'must be a list such as ["42"], or null')
    if len(value) > MAX_IDENTITIES:
        raise InvalidValue("identity_ids", f"must have at most {MAX_IDENTITIES} entries")
    ids = [
        clean_text(f"identity_ids/{index}", item, at_most=MAX_ID_LENGTH) for index, item in enumerate(value)
    ]
    if len(set(ids)) != len(ids):
        raise InvalidValue("identity_ids", "must not repeat an entry")
    return ids


def clean_description(value: object) -> str:
    """Validate the description. None becomes an empty string."""
    return (
        "" if value is None else clean_text("description", value, at_most=MAX_DESCRIPTION_LENGTH, at_least=0)
    )


def clean_external_id(value: object) -> str | None:
    """Validate the endpoint's ID in another system. UUIDs and integers are converted to text."""
    if value is None or value == "":
        return None
    return clean_text("external_id", stringify_id(value), at_most=MAX_EXTERNAL_ID_LENGTH)


def clean_metadata(value: object) -> dict[str, str] | None:
    """Validate the metadata. An empty mapping is stored as None."""
    if value is None:
        return None
    if not isinstance(value, Mapping) or not all(
        isinstance(each, str) for pair in value.items() for each in pair
    ):
        raise InvalidValue("metadata", 'must be an object with string values, such as {"team": "billing"}')
    text = "".join(key + each for key, each in value.items())
    if len(text) > MAX_METADATA_LENGTH:
        raise InvalidValue("metadata", f"must have at most {MAX_METADATA_LENGTH:,} characters in total")
    clean_text("metadata", text, at_most=MAX_METADATA_LENGTH, at_least=0)
    return dict(value) or None


def clean_method(value: object) -> str:
    """Validate the HTTP method."""
    return check_choice("method", value, METHODS)


def clean_environment(value: object) -> str:
    """Validate the environment."""
    return check_choice("environment", value, ENVIRONMENTS)


def clean_expires_at(value: object) -> datetime | None:
    """Validate the time at which the endpoint will be disabled. None means that it never expires."""
    if value is None:
        return None
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise InvalidValue("expires_at", "must be a date and time with a time zone, or null")
    if value <= transactions.db_now(conf.current().DATABASE):
        raise InvalidValue("expires_at", "must be in the future, or null")
    return value


def clean_receipts(value: object) -> bool:
    """Validate the flag that requires a signed receipt for each event."""
    if not isinstance(value, bool):
        raise InvalidValue("receipts", "must be true or false")
    return value


# Validators for the fields that do not depend on other values.
FIELD_VALIDATORS: Mapping[str, Callable[[object], Any]] = {
    "events": clean_events,
    "identity_ids": clean_identity_ids,
    "channels": clean_channels,
    "filter": clean_filter,
    "description": clean_description,
    "external_id": clean_external_id,
    "metadata": clean_metadata,
    "method": clean_method,
    "max_in_flight": clean_max_in_flight,
    "ordering": clean_ordering,
    "rate_limit": clean_rate_limit,
    "expires_at": clean_expires_at,
    "receipts": clean_receipts,
    **formats.VALIDATORS,
}

# Validators for the fields that contain secrets. They encrypt new secrets and keep a stored secret that the
# request omits.
SECRET_FIELD_VALIDATORS: Mapping[str, Callable[[str, object, Any], Any]] = {
    "headers": clean_headers,
    "authentication": clean_authentication,
}

ORDERING_FIELDS = ("ordering", "max_in_flight")


def clean_fields(data: Mapping[str, Any], endpoint: Endpoint, errors: ErrorCollector) -> dict[str, Any]:
    """Validate fields and return the column values. An invalid field adds an error and has the value None.

    Args:
        data: The fields by their API names. The URL is validated separately because it needs a DNS lookup.
        endpoint: The current endpoint, with which the new values must be consistent.
    """
    cleaned = {
        name: errors.check(rule, data[name]) for name, rule in FIELD_VALIDATORS.items() if name in data
    }
    errors.check(formats.check_api_version, cleaned, endpoint)
    if data.keys() & {"policy", "policy_overrides"}:
        name = data.get("policy", endpoint.policy)
        policy_and_overrides = errors.check(
            clean_policy, name, data.get("policy_overrides", endpoint.policy_overrides)
        )
        cleaned["policy"], cleaned["policy_overrides"] = policy_and_overrides or (None, None)
    if data.keys() & {"ordering", "max_in_flight"}:
        check_fifo_concurrency(
            {name: cleaned.get(name, getattr(endpoint, name)) for name in ORDERING_FIELDS}, errors
        )
    for name, rule in SECRET_FIELD_VALIDATORS.items():
        if name in data:
            cleaned[name] = errors.check(rule, endpoint.public_id, data[name], getattr(endpoint, name))
    if "authentication" in cleaned:
        cleaned["authentication"] = errors.check(attach_external_id, endpoint, cleaned["authentication"])
    return cleaned
