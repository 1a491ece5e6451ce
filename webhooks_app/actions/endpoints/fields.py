"""The validators of simple endpoint fields, and a collector that lets one response report all errors."""

from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any

from ... import conf
from ...core.ids import stringify_id
from ...core.matching.subscriptions import ORDERINGS, check_patterns
from ...core.retries.overrides import MAX_IN_FLIGHT, apply_overrides
from ...core.retries.rate import parse_rate
from ...core.validation import InvalidValue, check_choice
from ...db import transactions
from ...exceptions import InvalidRequest

METHODS = ("POST", "PUT", "PATCH")
ENVIRONMENTS = ("live", "test")
MAX_IDENTITIES = 1_000
MAX_ID_LENGTH = 128
MAX_DESCRIPTION_LENGTH = 500
MAX_EXTERNAL_ID_LENGTH = 256
MAX_METADATA_LENGTH = 4_096


class ErrorCollector:
    """Collects validation errors.

    Use it to run several validators and then report all of their errors in one InvalidRequest.
    """

    def __init__(self) -> None:
        self._errors: list[tuple[str, str]] = []

    def add(self, path: str, message: str) -> None:
        """Add an error for the field at `path`."""
        self._errors.append((path, message))

    def check[T](self, rule: Callable[..., T], *arguments: Any) -> T | None:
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


def clean_policy(value: object) -> str:
    """Validate the name of a retry policy."""
    return check_choice("policy", value, tuple(conf.policies()))


def clean_policy_overrides(value: Any, policy: str, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Validate the overrides of the policy with this name. `stored` holds the endpoint's current ones."""
    overrides = {} if value is None else value
    try:
        apply_overrides(conf.policies()[policy], overrides, conf.current().POLICY_BOUNDS, stored=stored)
    except InvalidValue as error:
        path = f"policy_overrides/{error.path}" if error.path else "policy_overrides"
        raise InvalidValue(path, error.message) from None
    return {name: dict(item) if isinstance(item, Mapping) else item for name, item in overrides.items()}


def clean_ordering(value: object) -> str:
    """Validate the ordering mode, which is `none`, `fifo` or `subject`."""
    return check_choice("ordering", value, ORDERINGS)


def clean_max_in_flight(value: object) -> int:
    """Validate the maximum number of concurrent requests."""
    return _check_request_count("max_in_flight", value)


def clean_min_in_flight(value: object) -> int | None:
    """Validate the number of concurrent requests that the receiver is known to handle. None means unknown."""
    return None if value is None else _check_request_count("min_in_flight", value)


def _check_request_count(name: str, value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= MAX_IN_FLIGHT:
        raise InvalidValue(name, f"must be a whole number from 1 to {MAX_IN_FLIGHT}")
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
        isinstance(part, str) for pair in value.items() for part in pair
    ):
        raise InvalidValue("metadata", 'must be an object with string values, such as {"team": "billing"}')
    text = "".join(key + item for key, item in value.items())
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
    if value <= transactions.db_now():
        raise InvalidValue("expires_at", "must be in the future, or null")
    return value


def clean_receipts(value: object) -> bool:
    """Validate the flag that requires a signed receipt for each event."""
    if not isinstance(value, bool):
        raise InvalidValue("receipts", "must be true or false")
    return value
