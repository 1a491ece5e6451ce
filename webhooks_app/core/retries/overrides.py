"""Validate and apply policy overrides, for individual endpoints and for custom policies.

An override replaces one field of a policy. A bound is the operator's limit on such a value (POLICY_BOUNDS).
To clamp a value is to replace it with the nearest value within the bounds.
"""

import math
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import MISSING, dataclass, field, fields, replace
from typing import Any

from ..matching.subscriptions import ORDERINGS
from ..text.texts import Text, translatable
from ..validation import InvalidValue, check_choice, check_number
from .policies import DAY, AutoDisable, Breaker, Policy


def check_integer(path: str, value: object, low: float, high: float) -> int:
    """Validate a JSON integer. Floats such as ``10.0`` are rejected."""
    if isinstance(value, float):
        raise InvalidValue(path, "must be a whole number")
    check_number(path, value, low, high)
    return int(value)  # type: ignore[call-overload, no-any-return]


def check_list(path: str, value: object, max_length: int) -> list[object]:
    """Validate a JSON array with a maximum length."""
    if not isinstance(value, list | tuple):
        raise InvalidValue(path, "must be a list such as [30, 300]")
    if len(value) > max_length:
        message = translatable("must have at most {limit} entries", limit=max_length)
        raise InvalidValue(path, message, nearest=list(value[:max_length]))
    return list(value)


def check_mapping(path: str, value: object) -> Mapping[str, object]:
    """Validate that a value is a JSON object."""
    if not isinstance(value, Mapping):
        raise InvalidValue(path, "must be an object")
    return value


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """The operator's limits on policy overrides. Times are in seconds."""

    max_attempts: int = 30
    max_window: float = 8 * DAY
    min_wait: float = 5.0
    min_probe_wait: float = 10.0
    max_jitter: float = 0.5
    min_timeout: float = 0.1
    max_total_timeout: float = 60.0
    max_reply_bytes: int = 8_192
    max_deferrals: int = 10
    # The names of the bounds that are set in POLICY_BOUNDS.
    configured: frozenset[str] = field(default=frozenset(), compare=False)

    def is_default(self, name: str) -> bool:
        """Return whether the operator has left a bound unset."""
        return name not in self.configured and getattr(self, name) == getattr(DEFAULT_BOUNDS, name)


DEFAULT_BOUNDS = Bounds()
# The allowed range of each bound. The ranges are chosen so that no combination of bounds rejects all
# overrides.
BOUND_LIMITS: Mapping[str, tuple[float, float]] = {
    "max_attempts": (1, 1000),
    "max_window": (60, 365 * DAY),
    "min_wait": (0.1, 60),
    "min_probe_wait": (1, 60),
    "max_jitter": (0, 0.9),
    "min_timeout": (0.01, 1),
    "max_total_timeout": (1, 300),
    "max_reply_bytes": (0, 1_048_576),
    "max_deferrals": (0, 1000),
}
_INTEGER_BOUNDS = frozenset({"max_attempts", "max_reply_bytes", "max_deferrals"})


def parse_bounds(values: Mapping[str, object]) -> Bounds:
    """Return the default bounds, updated with the operator's ``values``.

    Raises ``InvalidValue`` with the name and allowed range of an invalid bound.
    """
    validated: dict[str, float] = {}
    for name, value in check_mapping("", values).items():
        if name not in BOUND_LIMITS:
            raise InvalidValue(str(name), f"unknown bound, expected one of {', '.join(sorted(BOUND_LIMITS))}")
        check = check_integer if name in _INTEGER_BOUNDS else check_number
        validated[name] = check(name, value, *BOUND_LIMITS[name])
    return Bounds(**validated, configured=frozenset(validated))  # type: ignore[arg-type]


# The lowest and the highest HTTP status that a policy can list.
STATUSES = (300, 599)
MAX_SCHEMES = 20
MAX_IN_FLIGHT = 1000
MIN_PERIOD_SECONDS = 0.1
MAX_WARNINGS = 5
MAX_SPAN_SECONDS = 90 * DAY

Check = Callable[[str, object, Bounds], object]


@contextmanager
def _naming_bounds(*names: str) -> Iterator[None]:
    """Add the names of the bounds that set a range to the error about a value outside that range."""
    try:
        yield
    except InvalidValue as error:
        if not names or error.nearest is None:
            raise
        message = error.message if isinstance(error.message, Text) else Text(error.message)
        note = f"see {' and '.join(names)} in POLICY_BOUNDS"
        raise InvalidValue(error.path, message.with_note(note), nearest=error.nearest) from None


def _between(
    low: float | str,
    high: float | str,
    check: Callable[[str, object, float, float], object] = check_number,
    *,
    allow_null: bool = False,
) -> Check:
    """Return a function that validates a number from `low` to `high`.

    If `low` or `high` is a string, it names the field of `Bounds` that holds the limit.
    """

    def validate(path: str, value: object, bounds: Bounds) -> object:
        if allow_null and value is None:
            return None
        limits = [getattr(bounds, limit) if isinstance(limit, str) else limit for limit in (low, high)]
        with _naming_bounds(*(limit for limit in (low, high) if isinstance(limit, str))):
            return check(path, value, *limits)

    return validate


def _one_of(*choices: str) -> Check:
    return lambda path, value, bounds: check_choice(path, value, choices)


def _check_boolean(path: str, value: object, bounds: Bounds) -> bool:
    if not isinstance(value, bool):
        raise InvalidValue(path, "must be true or false")
    return value


def _check_waits(path: str, value: object, bounds: Bounds) -> tuple[float, ...]:
    with _naming_bounds("max_attempts"):
        items = check_list(path, value, bounds.max_attempts - 1)
    low = bounds.min_wait
    high = bounds.max_window
    with _naming_bounds("min_wait", "max_window"):
        waits = tuple(check_number(f"{path}/{index}", wait, low, high) for index, wait in enumerate(items))
    with _naming_bounds("max_window"):
        if math.fsum(waits) > bounds.max_window:
            message = f"must add up to at most {bounds.max_window:.12g} seconds"
            raise InvalidValue(path, message, nearest=list(waits[:-1]))
    return waits


def _check_statuses(path: str, value: object, bounds: Bounds) -> frozenset[int]:
    items = check_list(path, value, 1 + STATUSES[1] - STATUSES[0])
    return frozenset(
        check_integer(f"{path}/{index}", status, *STATUSES) for index, status in enumerate(items)
    )


def _check_name(path: str, value: object, bounds: Bounds) -> str:
    """Validate the name of a format or scheme. A system check finds out whether a class has that name."""
    if not isinstance(value, str) or not value:
        raise InvalidValue(path, 'must be a name, such as "envelope" for a format or "v1" for a scheme')
    return value


def _check_signing(path: str, value: object, bounds: Bounds) -> tuple[str, ...]:
    items = check_list(path, value, MAX_SCHEMES)
    schemes = tuple(_check_name(f"{path}/{index}", scheme, bounds) for index, scheme in enumerate(items))
    if not schemes or len(set(schemes)) != len(schemes):
        raise InvalidValue(path, "must name at least one scheme, without duplicates")
    return schemes


def _check_warnings(path: str, value: object, bounds: Bounds) -> tuple[float, ...]:
    items = check_list(path, value, MAX_WARNINGS)
    fractions = tuple(
        check_number(f"{path}/{index}", fraction, 0.01, 0.99) for index, fraction in enumerate(items)
    )
    if list(fractions) != sorted(set(fractions)):
        raise InvalidValue(path, "must be in strictly ascending order")
    return fractions


# The validator of each policy field that an endpoint can override, apart from `_NESTED_FIELDS`.
OVERRIDES: dict[str, Check] = {
    "waits": _check_waits,
    "jitter": _between(0, "max_jitter"),
    "jitter_kind": _one_of("random", "delivery", "none"),
    "max_wait": _between("min_wait", "max_window"),
    "window": _between(MIN_PERIOD_SECONDS, "max_window", allow_null=True),
    "time_to_live": _between(MIN_PERIOD_SECONDS, "max_window", allow_null=True),
    "connect_timeout": _between("min_timeout", "max_total_timeout"),
    "total_timeout": _between("min_timeout", "max_total_timeout"),
    "reply_bytes": _between(0, "max_reply_bytes", check_integer),
    "retried": _check_statuses,
    "retry_after_on": _check_statuses,
    "retry_refused": _check_boolean,
    "free_deferrals": _between(0, "max_deferrals", check_integer),
    "holds_on_503": _check_boolean,
    "honours_control": _check_boolean,
    "gone_disables": _check_boolean,
    "warns_redirect": _check_boolean,
    "notify_tenant": _check_boolean,
    "replay_id": _one_of("same", "new"),
    "replay_while_open": _check_boolean,
}
# The validators of the defaults for new endpoints. Only a custom policy can set these fields.
DEFAULTS: dict[str, Check] = {
    "default_signing": _check_signing,
    "default_format": _check_name,
    "default_ordering": _one_of(*ORDERINGS),
    "default_max_in_flight": _between(1, MAX_IN_FLIGHT, check_integer),
}
# The class and the field validators of each nested object.
_NESTED_FIELDS: Mapping[str, tuple[type[AutoDisable] | type[Breaker], Mapping[str, Check]]] = {
    "auto_disable": (
        AutoDisable,
        {
            "failures": _between(1, 10_000, check_integer),
            "span": _between(0, MAX_SPAN_SECONDS),
            "start_within": _between(1, MAX_SPAN_SECONDS, allow_null=True),
            "start_span": _between(0, MAX_SPAN_SECONDS),
            "warnings": _check_warnings,
        },
    ),
    "breaker": (
        Breaker,
        {
            "failures": _between(1, 10_000, check_integer),
            "open_seconds": _between("min_probe_wait", DAY),
            "probe_seconds": _between("min_probe_wait", DAY),
            "probes": _between(1, 100, check_integer),
            "probes_to_half_open": _between(0, 100, check_integer),
            "successes_to_close": _between(1, 100, check_integer),
        },
    ),
}


def apply_overrides(
    policy: Policy,
    overrides: Mapping[str, object],
    bounds: Bounds = DEFAULT_BOUNDS,
    *,
    stored: Mapping[str, object] | None = None,
) -> Policy:
    """Validate an endpoint's overrides and return the resulting policy.

    ``overrides`` is a parsed JSON object with any policy fields except the name and the defaults for new
    endpoints. ``auto_disable`` and ``breaker`` can be ``false``, which turns the feature off, or an object
    whose fields replace those in the policy.

    ``stored`` holds the overrides that the endpoint already has. An unchanged one stays valid outside the
    bounds, and is clamped.

    This function is too slow to call for each delivery, so cache its result.

    Raises ``InvalidValue`` naming the field and the bound.
    """
    bounds = _adjust_bounds(bounds, policy)
    values = dict(check_mapping("", overrides))
    while True:
        try:
            return _apply_strictly(policy, values, bounds, OVERRIDES)
        except InvalidValue as error:
            if error.nearest is None or _get_value(overrides, error.path) != _get_value(stored, error.path):
                raise
            values = _mutable_copy(values)
            _clamp_or_remove(values, error)


def _get_value(overrides: Any, path: str) -> Any:
    """Return the field at an error's path, or the whole list if the path leads into one."""
    value = overrides
    for name in path.split("/"):
        if isinstance(value, Mapping):
            value = value.get(name)
    return _mutable_copy(value)


def _apply_strictly(
    policy: Policy, overrides: Mapping[str, object], bounds: Bounds, checks: Mapping[str, Check]
) -> Policy:
    values: dict[str, Any] = {}
    for key, value in overrides.items():
        if key in _NESTED_FIELDS:
            values[key] = _merge_nested(policy, key, value, bounds)
        elif key in checks:
            values[key] = checks[key](key, value, bounds)
        else:
            raise InvalidValue(
                str(key), f"unknown field, expected one of {', '.join(sorted({*checks, *_NESTED_FIELDS}))}"
            )
    if "total_timeout" in values:
        values.setdefault("connect_timeout", min(policy.connect_timeout, values["total_timeout"]))
    changed = replace(policy, **values)
    if changed.connect_timeout > changed.total_timeout:
        raise InvalidValue(
            "connect_timeout",
            f"connect_timeout ({changed.connect_timeout:g}) must not exceed "
            f"total_timeout ({changed.total_timeout:g})",
        )
    return changed


def _merge_nested(policy: Policy, key: str, value: object, bounds: Bounds) -> AutoDisable | Breaker | None:
    if value is False:
        return None
    if not isinstance(value, Mapping):
        raise InvalidValue(key, "must be false or an object")
    cls, checks = _NESTED_FIELDS[key]
    validated: dict[str, Any] = {}
    for name, item in value.items():
        if name not in checks:
            raise InvalidValue(f"{key}/{name}", f"unknown field, expected one of {', '.join(checks)}")
        validated[name] = checks[name](f"{key}/{name}", item, bounds)
    inherited: AutoDisable | Breaker | None = getattr(policy, key)
    missing = [each.name for each in fields(cls) if each.default is MISSING and each.name not in validated]
    if inherited is None and missing:
        raise InvalidValue(
            f"{key}/{missing[0]}", f"is required: the policy {policy.name} does not define {key}"
        )
    return cls(**validated) if inherited is None else replace(inherited, **validated)


def apply_stored_overrides(policy: Policy, overrides: object, bounds: Bounds = DEFAULT_BOUNDS) -> Policy:
    """Apply overrides that were validated when they were stored. This function never raises.

    The bounds may have changed since. A value outside them is clamped. Any other invalid field is ignored.
    """
    bounds = _adjust_bounds(bounds, policy)
    values = _mutable_copy(overrides) if isinstance(overrides, Mapping) else {}
    while True:
        try:
            return _apply_strictly(policy, values, bounds, OVERRIDES)
        except InvalidValue as error:
            if not _clamp_or_remove(values, error):
                return policy


def _adjust_bounds(bounds: Bounds, policy: Policy) -> Bounds:
    """Lower ``min_wait`` to the policy's shortest retry delay, unless the operator has set that bound."""
    if not bounds.is_default("min_wait"):
        return bounds
    return replace(bounds, min_wait=min((bounds.min_wait, *policy.waits)))


def _mutable_copy(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {name: _mutable_copy(item) for name, item in value.items()}
    return list(value) if isinstance(value, list | tuple) else value


def _clamp_or_remove(values: dict[str, Any], error: InvalidValue) -> bool:
    """Clamp or remove the value that the error names. Return whether anything changed."""
    segments = error.path.split("/")
    if segments[0] not in values:
        return False
    if error.nearest is None:
        del values[segments[0]]
        return True
    parent: Any = values
    for segment in segments[:-1]:
        parent = parent[segment]
    parent[int(segments[-1]) if isinstance(parent, list) else segments[-1]] = error.nearest
    return True


_POLICY_NAME = re.compile("[a-z][a-z0-9_-]{0,63}")


def build_custom_policy(
    name: str,
    definition: Mapping[str, object],
    presets: Mapping[str, Policy],
    bounds: Bounds = DEFAULT_BOUNDS,
) -> Policy:
    """Build a custom policy from a preset and overrides, such as ``{"base": "strict", "jitter": 0}``.

    ``definition`` may also hold the defaults for new endpoints: ``default_signing``, ``default_format``,
    ``default_ordering`` and ``default_max_in_flight``.

    Raises ``InvalidValue`` when the name is taken or not made of lower-case letters, digits, ``-`` and
    ``_``, when the base is unknown, or as ``apply_overrides`` does.
    """
    if not isinstance(name, str) or not _POLICY_NAME.fullmatch(name):
        raise InvalidValue(
            "", "the name must be 1 to 64 characters of a-z, 0-9, - and _, starting with a letter"
        )
    if name in presets:
        raise InvalidValue("", "the name is already used by a preset; choose a different name")
    values = dict(check_mapping("", definition))
    base = presets[check_choice("base", values.pop("base", None), tuple(presets))]
    policy = _apply_strictly(base, values, _adjust_bounds(bounds, base), OVERRIDES | DEFAULTS)
    return replace(policy, name=name)
