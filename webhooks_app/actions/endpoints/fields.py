"""Faults of a request, collected so that its sender sees all of them in one answer."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, TypeVar

from ... import conf
from ...core.faults import Fault, choice
from ...core.headers import CustomHeader, check_custom_headers, is_secret
from ...core.matching import FIFO, NONE, ORDERINGS, check_patterns
from ...core.overrides import MAX_IN_FLIGHT, with_overrides
from ...core.policies import Policy
from ...core.rate import parse_rate
from ...db import transactions
from ...destinations.sealing import seal_header
from ...exceptions import InvalidRequest
from ...models import Endpoint
from . import formats
from .authentication import authentication

T = TypeVar("T")


class Faults:
    """The faults found so far."""

    def __init__(self) -> None:
        self._errors: list[tuple[str, str]] = []

    def add(self, path: str, message: str) -> None:
        """Note one fault."""
        self._errors.append((path, message))

    def check(self, rule: Callable[..., T], *arguments: Any) -> T | None:
        """Return what `rule` makes of the arguments; None when it refuses them."""
        try:
            return rule(*arguments)
        except InvalidRequest as error:
            self._errors += error.errors
        except Fault as error:
            self.add(error.path, error.message)
        return None

    def finish(self) -> None:
        """Raise InvalidRequest when there was any fault."""
        if self._errors:
            raise InvalidRequest(self._errors)


Stored = Mapping[str, Any]

# Stands for the value of a secret header that a request keeps without knowing it.
_KEPT = "kept"


def headers(endpoint_public_id: str, given: object, stored: Iterable[Stored] = ()) -> list[dict[str, Any]]:
    """Check a request's headers and return what to store.

    A secret header without its value keeps the stored one of the same name. It cannot become readable that
    way: whoever takes the mark `secret` off must bring the value.

    Raises Fault with a path such as `headers/0/value`; the message never holds a value.
    """
    stored = list(stored)
    kept = _secrets(stored)
    checked = check_custom_headers(_completed(given, kept), names(stored))
    items: Sequence[Stored] = given  # type: ignore[assignment]
    return [
        _stored(endpoint_public_id, item, header, kept) for item, header in zip(items, checked, strict=True)
    ]


def check_given_anew(changes: Mapping[str, Any], stored: Iterable[Stored], faults: Faults) -> None:
    """Note every secret header that would keep its value while the endpoint moves to another origin.

    Who may change a webhook may not read its secrets, and would by having them sent to a place of their own.
    """
    kept = _secrets(stored)
    if "headers" not in changes:
        for entry in kept.values():
            faults.add(
                "headers",
                f"the stored value of {entry['name']} is not sent to another host; "
                "also send headers, and either set a new value or omit this header",
            )
    elif isinstance(changes["headers"], list | tuple):
        for place, item in enumerate(changes["headers"]):
            if _keeps(item, kept):
                message = f"is required: the stored value of {item['name']} is not sent to another host"
                faults.add(f"headers/{place}/value", message)


def names(stored: Iterable[Stored]) -> list[str]:
    """Return the names of stored headers, which is what an audit may show."""
    return [entry["name"] for entry in stored]


def readable(stored: Iterable[Stored]) -> list[dict[str, Any]]:
    """Return stored headers as people may read them: secret ones without their value, sealed or not."""
    return [
        {"name": entry["name"], "secret": True}
        if is_kept_secret(entry)
        else {"name": entry["name"], "value": entry.get("value"), "secret": False}
        for entry in stored
    ]


def is_kept_secret(entry: Stored) -> bool:
    """Whether nobody may see the value of a stored header."""
    return is_secret(entry["name"], entry.get("secret"))


def sealed(endpoint_public_id: str, name: str, value: str) -> dict[str, Any]:
    """Return the stored form of a secret header."""
    return {"name": name, "secret": True, "sealed": seal_header(endpoint_public_id, name, value)}


def _secrets(stored: Iterable[Stored]) -> dict[str, Stored]:
    return {entry["name"].lower(): entry for entry in stored if is_kept_secret(entry)}


def _completed(given: object, kept: Mapping[str, Stored]) -> object:
    """Give the headers that keep their value something to be checked with."""
    if not isinstance(given, list | tuple):
        return given
    return [{**item, "value": _KEPT} if _keeps(item, kept) else item for item in given]


def _keeps(item: object, kept: Mapping[str, Stored]) -> bool:
    return (
        isinstance(item, Mapping)
        and item.get("secret") is True
        and "value" not in item
        and str(item.get("name")).lower() in kept
    )


def _stored(
    endpoint_public_id: str, item: Stored, header: CustomHeader, kept: Mapping[str, Stored]
) -> dict[str, Any]:
    if not header.secret:
        said = {"secret": False} if is_secret(header.name) else {}
        return {"name": header.name, "value": header.value, **said}
    before = {} if "value" in item else kept[header.name.lower()]
    if "sealed" in before:
        return {"name": header.name, "secret": True, "sealed": before["sealed"]}
    return sealed(endpoint_public_id, header.name, before.get("value", header.value))


def policy(name: object, overrides: object) -> tuple[str, dict[str, Any]]:
    """Return the policy's name and the endpoint's own values, which must fit together."""
    known = conf.policies()
    name = choice("policy", name, tuple(known))
    given = {} if overrides is None else overrides
    try:
        with_overrides(known[name], given, conf.current().POLICY_BOUNDS)  # type: ignore[arg-type]
    except Fault as error:
        path = f"policy_overrides/{error.path}" if error.path else "policy_overrides"
        raise Fault(path, error.message) from None
    return name, dict(given)  # type: ignore[call-overload]


def ordering(value: object) -> str:
    """Return whether deliveries keep an order: `none`, `fifo`, or `subject` (those of one owner do)."""
    return choice("ordering", value, ORDERINGS)


def max_in_flight(value: object) -> int:
    """Return how many requests may be open at once."""
    if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= MAX_IN_FLIGHT:
        raise Fault("max_in_flight", f"must be a whole number from 1 to {MAX_IN_FLIGHT}")
    return value


def rate_limit(value: object) -> dict[str, Any] | None:
    """Return how many requests may leave, with the burst filled in; None is no limit."""
    try:
        rate = parse_rate(value)
    except Fault as error:
        raise Fault(f"rate_limit/{error.path}" if error.path else "rate_limit", error.message) from None
    return None if rate is None else {"burst": rate.burst, **value}  # type: ignore[dict-item]


def with_defaults(given: Mapping[str, Any], *, is_broker: bool) -> dict[str, Any]:
    """Return the fields of a new endpoint with what its kind and its policy say where these are None."""
    chosen: Policy | None = conf.policies().get(given["policy"]) if isinstance(given["policy"], str) else None
    values = dict(given)
    if values["format"] is None and is_broker:
        values["format"] = "cloudevents"
    if values["ordering"] is None:
        values["ordering"] = chosen.default_ordering if chosen else NONE
    if values["max_in_flight"] is None:
        several = chosen.default_max_in_flight if chosen else 1
        values["max_in_flight"] = 1 if values["ordering"] == FIFO else several
    for name, default in (("format", "envelope"), ("signing", ("v1",))):
        if values[name] is None:
            values[name] = getattr(chosen, f"default_{name}") if chosen else default
    return values


def check_order(columns: Mapping[str, Any], faults: Faults) -> None:
    """Note a fault when a strict order could not be kept: whoever sends several at once keeps none."""
    if columns["ordering"] == FIFO and (columns["max_in_flight"] or 0) > 1:
        faults.add("max_in_flight", "must be 1 when ordering is fifo; set it to 1 or choose another ordering")


METHODS = ("POST", "PUT", "PATCH")
ENVIRONMENTS = ("live", "test")
MAX_IDENTITIES = 1_000
MAX_ID = 128
MAX_DESCRIPTION = 500


def text(path: str, value: object, *, at_most: int, at_least: int = 1) -> str:
    """Return a text that every database can hold."""
    if not isinstance(value, str):
        raise Fault(path, "must be text")
    if not at_least <= len(value) <= at_most:
        raise Fault(path, f"must have {at_least} to {at_most} characters")
    if "\x00" in value or any("\ud800" <= character <= "\udfff" for character in value):
        raise Fault(path, "must not contain NUL characters or unpaired surrogates")
    return value


def events(value: object) -> list[str]:
    """Return the event patterns; `[]` receives nothing."""
    patterns: Any = value
    check_patterns(patterns)
    return list(patterns)


def identity_ids(value: object) -> list[str] | None:
    """Return the identity filter: None lets everything through, `[]` nothing."""
    if value is None:
        return None
    if not isinstance(value, list | tuple):
        raise Fault("identity_ids", 'must be a list such as ["42"], or null')
    if len(value) > MAX_IDENTITIES:
        raise Fault("identity_ids", f"must have at most {MAX_IDENTITIES} entries")
    ids = [text(f"identity_ids/{place}", item, at_most=MAX_ID) for place, item in enumerate(value)]
    if len(set(ids)) != len(ids):
        raise Fault("identity_ids", "must not repeat an entry")
    return ids


def description(value: object) -> str:
    """Return the description; null is none."""
    return "" if value is None else text("description", value, at_most=MAX_DESCRIPTION, at_least=0)


def method(value: object) -> str:
    """Return the HTTP method."""
    return choice("method", value, METHODS)


def environment(value: object) -> str:
    """Return the environment."""
    return choice("environment", value, ENVIRONMENTS)


def expires_at(value: object) -> datetime | None:
    """Return when an endpoint ends unless it is renewed; None: never."""
    if value is None:
        return None
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise Fault("expires_at", "must be a date and time with a time zone, or null")
    if value <= transactions.db_now(conf.current().DATABASE):
        raise Fault("expires_at", "must be in the future, or null")
    return value


def receipts(value: object) -> bool:
    """Return whether its receiver has to sign for each event."""
    if not isinstance(value, bool):
        raise Fault("receipts", "must be true or false")
    return value


# The fields that stand for themselves; the others need more than their own value.
PLAIN: Mapping[str, Callable[[object], Any]] = {
    "events": events,
    "identity_ids": identity_ids,
    "description": description,
    "method": method,
    "max_in_flight": max_in_flight,
    "ordering": ordering,
    "rate_limit": rate_limit,
    "expires_at": expires_at,
    "receipts": receipts,
    **formats.RULES,
}

# These seal what nobody may read, and keep what is stored where a request leaves it out.
SEALED: Mapping[str, Callable[[str, object, Any], Any]] = {
    "headers": headers,
    "authentication": authentication,
}

ORDER = ("ordering", "max_in_flight")


def columns(given: Mapping[str, Any], endpoint: Endpoint, faults: Faults) -> dict[str, Any]:
    """Return the columns that the given fields set; a refused one is noted in `faults` and None here.

    Args:
        given: fields by their API names; the URL is not among them, because its check waits for DNS.
        endpoint: as it is now; what the given fields must fit to.
    """
    found = {name: faults.check(rule, given[name]) for name, rule in PLAIN.items() if name in given}
    if given.keys() & {"policy", "policy_overrides"}:
        name = given.get("policy", endpoint.policy)
        pair = faults.check(policy, name, given.get("policy_overrides", endpoint.policy_overrides))
        found["policy"], found["policy_overrides"] = pair or (None, None)
    if given.keys() & {"ordering", "max_in_flight"}:
        check_order({name: found.get(name, getattr(endpoint, name)) for name in ORDER}, faults)
    for name, rule in SEALED.items():
        if name in given:
            found[name] = faults.check(rule, endpoint.public_id, given[name], getattr(endpoint, name))
    return found
