"""Values that replace those of a policy: an endpoint's own, and the operator's in policies of their own."""

import math
import re
from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, field, fields, replace
from typing import Any

from .faults import Fault, choice, number
from .matching import ORDERINGS
from .policies import DAY, AutoDisable, Breaker, Policy


def whole(path: str, value: object, low: float, high: float) -> int:
    """Check a JSON integer; ``10.0`` is none."""
    if isinstance(value, float):
        raise Fault(path, "must be a whole number")
    number(path, value, low, high)
    return int(value)  # type: ignore[call-overload, no-any-return]


def several(path: str, value: object, at_most: int) -> list[object]:
    """Check a JSON array of at most so many entries."""
    if not isinstance(value, list | tuple):
        raise Fault(path, "must be a list such as [30, 300]")
    if len(value) > at_most:
        raise Fault(path, f"must have at most {at_most} entries", nearest=list(value[:at_most]))
    return list(value)


def mapping(path: str, value: object) -> Mapping[str, object]:
    """Check a JSON object."""
    if not isinstance(value, Mapping):
        raise Fault(path, "must be an object")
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
# Version 0.1.0 had these wider defaults. Values within them are clamped instead of rejected.
_TOLERATED: Mapping[str, Any] = {"min_wait": 1.0, "min_probe_wait": 1.0, "max_reply_bytes": 65_536}
# How far the operator may go: lowest and highest value of each bound. No choice leaves nothing allowed.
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
_WHOLE = frozenset({"max_attempts", "max_reply_bytes", "max_deferrals"})


def bounds_of(values: Mapping[str, object]) -> Bounds:
    """Return the default bounds with the operator's ``values`` in place of some.

    Raises ``Fault`` naming the bound and its own limits.
    """
    given: dict[str, float] = {}
    for name, value in mapping("", values).items():
        if name not in BOUND_LIMITS:
            raise Fault(str(name), f"unknown bound, expected one of {', '.join(sorted(BOUND_LIMITS))}")
        check = whole if name in _WHOLE else number
        given[name] = check(name, value, *BOUND_LIMITS[name])
    return Bounds(**given, configured=frozenset(given))  # type: ignore[arg-type]


STATUSES = (300, 599)
SIGNING = ("v1", "v1a", "sha256")
FORMATS = ("envelope", "cloudevents", "cloudevents-binary", "raw")
MAX_IN_FLIGHT = 1000
MIN_PERIOD = 0.1
MAX_WARNINGS = 5
MAX_SPAN = 90 * DAY

Check = Callable[[str, object, Bounds], object]


def _between(
    low: float | str,
    high: float | str,
    check: Callable[[str, object, float, float], object] = number,
    *,
    null: bool = False,
) -> Check:
    """Return the check of a number, or None with `null`; a limit that is a text names one of the bounds."""

    def run(path: str, value: object, bounds: Bounds) -> object:
        if null and value is None:
            return None
        limits = [getattr(bounds, limit) if isinstance(limit, str) else limit for limit in (low, high)]
        return check(path, value, *limits)

    return run


def _one_of(*known: str) -> Check:
    return lambda path, value, bounds: choice(path, value, known)


def _flag(path: str, value: object, bounds: Bounds) -> bool:
    if not isinstance(value, bool):
        raise Fault(path, "must be true or false")
    return value


def _waits(path: str, value: object, bounds: Bounds) -> tuple[float, ...]:
    given = several(path, value, bounds.max_attempts - 1)
    low, high = bounds.min_wait, bounds.max_window
    waits = tuple(number(f"{path}/{place}", wait, low, high) for place, wait in enumerate(given))
    if math.fsum(waits) > bounds.max_window:
        told = f"must add up to at most {bounds.max_window:.12g} seconds"
        raise Fault(path, told, nearest=list(waits[:-1]))
    return waits


def _statuses(path: str, value: object, bounds: Bounds) -> frozenset[int]:
    given = several(path, value, 1 + STATUSES[1] - STATUSES[0])
    return frozenset(whole(f"{path}/{place}", status, *STATUSES) for place, status in enumerate(given))


def _signing(path: str, value: object, bounds: Bounds) -> tuple[str, ...]:
    given = several(path, value, len(SIGNING))
    schemes = tuple(choice(f"{path}/{place}", scheme, SIGNING) for place, scheme in enumerate(given))
    if not schemes or len(set(schemes)) != len(schemes):
        raise Fault(path, "must name at least one scheme, without duplicates")
    return schemes


def _warnings(path: str, value: object, bounds: Bounds) -> tuple[float, ...]:
    given = several(path, value, MAX_WARNINGS)
    shares = tuple(number(f"{path}/{place}", share, 0.01, 0.99) for place, share in enumerate(given))
    if list(shares) != sorted(set(shares)):
        raise Fault(path, "must be in strictly ascending order")
    return shares


OVERRIDES: dict[str, Check] = {
    "waits": _waits,
    "jitter": _between(0, "max_jitter"),
    "jitter_kind": _one_of("random", "delivery", "none"),
    "max_wait": _between("min_wait", "max_window"),
    "window": _between(MIN_PERIOD, "max_window", null=True),
    "time_to_live": _between(MIN_PERIOD, "max_window", null=True),
    "connect_timeout": _between("min_timeout", "max_total_timeout"),
    "total_timeout": _between("min_timeout", "max_total_timeout"),
    "reply_bytes": _between(0, "max_reply_bytes", whole),
    "retried": _statuses,
    "retry_after_on": _statuses,
    "retry_refused": _flag,
    "free_deferrals": _between(0, "max_deferrals", whole),
    "honours_control": _flag,
    "gone_disables": _flag,
    "warns_redirect": _flag,
    "notify_tenant": _flag,
    "replay_id": _one_of("same", "new"),
    "replay_while_open": _flag,
}
DEFAULTS: dict[str, Check] = {
    "default_signing": _signing,
    "default_format": _one_of(*FORMATS),
    "default_ordering": _one_of(*ORDERINGS),
    "default_max_in_flight": _between(1, MAX_IN_FLIGHT, whole),
}
# Fields that are objects of their own: their class, and the checks of what is in them.
_PARTS: Mapping[str, tuple[type[AutoDisable] | type[Breaker], Mapping[str, Check]]] = {
    "auto_disable": (
        AutoDisable,
        {
            "failures": _between(1, 10_000, whole),
            "span": _between(0, MAX_SPAN),
            "start_within": _between(1, MAX_SPAN, null=True),
            "start_span": _between(0, MAX_SPAN),
            "warnings": _warnings,
        },
    ),
    "breaker": (
        Breaker,
        {
            "failures": _between(1, 10_000, whole),
            "open_seconds": _between("min_probe_wait", DAY),
            "probe_seconds": _between("min_probe_wait", DAY),
            "probes": _between(1, 100, whole),
            "probes_to_half_open": _between(0, 100, whole),
            "successes_to_close": _between(1, 100, whole),
        },
    ),
}


def with_overrides(
    policy: Policy, overrides: Mapping[str, object], bounds: Bounds = DEFAULT_BOUNDS
) -> Policy:
    """Validate an endpoint's overrides and return the resulting policy.

    ``overrides`` is a parsed JSON object with any policy fields except the name and the defaults for new
    endpoints. ``auto_disable`` and ``breaker`` are ``false`` or an object that is merged into the policy's.
    Some values are clamped, which ``clamping_warnings`` reports. This function is too slow to call for each
    delivery, so cache its result.

    Raises ``Fault`` naming the field and the bound.
    """
    return _validated(policy, mapping("", overrides), bounds, OVERRIDES)


def clamping_warnings(requested: Mapping[str, Any], policy: Policy) -> list[str]:
    """Describe each valid value in ``requested`` that was clamped when ``policy`` was built from it."""
    breaker = requested.get("breaker") or {}
    warnings = []
    for values, result, name, bound in (
        (requested, policy, "waits", "min_wait"),
        (requested, policy, "max_wait", "min_wait"),
        (requested, policy, "reply_bytes", "max_reply_bytes"),
        (breaker, policy.breaker, "open_seconds", "min_probe_wait"),
        (breaker, policy.breaker, "probe_seconds", "min_probe_wait"),
    ):
        if name in values:
            given, used = _format(values[name]), _format(getattr(result, name))
            if given != used:
                warnings.append(f"The bound {bound} changes {name} from {given} to {used}.")
    return warnings


def _format(value: Any) -> str:
    return f"[{', '.join(map(_format, value))}]" if isinstance(value, list | tuple) else f"{value:.12g}"


def _validated(
    policy: Policy, overrides: Mapping[str, object], bounds: Bounds, checks: Mapping[str, Check]
) -> Policy:
    wider = {name: value for name, value in _TOLERATED.items() if bounds.is_default(name)}
    try:
        return _changed(policy, overrides, _for_policy(bounds, policy), checks)
    except Fault as strict_error:
        try:
            _changed(policy, overrides, replace(bounds, **wider), checks)
        except Fault as error:
            # The first message names the range in which the value would not be clamped.
            raise (strict_error if strict_error.path == error.path else error) from None
    return _clamped(policy, overrides, bounds, checks)


def _changed(
    policy: Policy, overrides: Mapping[str, object], bounds: Bounds, checks: Mapping[str, Check]
) -> Policy:
    values: dict[str, Any] = {}
    for key, value in overrides.items():
        if key in _PARTS:
            values[key] = _part(policy, key, value, bounds)
        elif key in checks:
            values[key] = checks[key](key, value, bounds)
        else:
            raise Fault(str(key), f"unknown field, expected one of {', '.join(sorted({*checks, *_PARTS}))}")
    if "total_timeout" in values:
        values.setdefault("connect_timeout", min(policy.connect_timeout, values["total_timeout"]))
    changed = replace(policy, **values)
    if changed.connect_timeout > changed.total_timeout:
        raise Fault(
            "connect_timeout",
            f"connect_timeout ({changed.connect_timeout:g}) must not exceed "
            f"total_timeout ({changed.total_timeout:g})",
        )
    return changed


def _part(policy: Policy, key: str, value: object, bounds: Bounds) -> AutoDisable | Breaker | None:
    if value is False:
        return None
    if not isinstance(value, Mapping):
        raise Fault(key, "must be false or an object")
    form, checks = _PARTS[key]
    given: dict[str, Any] = {}
    for name, item in value.items():
        if name not in checks:
            raise Fault(f"{key}/{name}", f"unknown field, expected one of {', '.join(checks)}")
        given[name] = checks[name](f"{key}/{name}", item, bounds)
    own: AutoDisable | Breaker | None = getattr(policy, key)
    missing = [each.name for each in fields(form) if each.default is MISSING and each.name not in given]
    if own is None and missing:
        raise Fault(f"{key}/{missing[0]}", f"is required: the policy {policy.name} does not define {key}")
    return form(**given) if own is None else replace(own, **given)


def with_stored(policy: Policy, overrides: object, bounds: Bounds = DEFAULT_BOUNDS) -> Policy:
    """Apply overrides that were validated when they were stored. This function never raises.

    The bounds may have changed since. A value outside them is clamped. Any other invalid field is ignored.
    """
    return _clamped(policy, overrides if isinstance(overrides, Mapping) else {}, bounds, OVERRIDES)


def _clamped(
    policy: Policy, overrides: Mapping[str, object], bounds: Bounds, checks: Mapping[str, Check]
) -> Policy:
    bounds = _for_policy(bounds, policy)
    values = _mutable_copy(overrides)
    while True:
        try:
            return _changed(policy, values, bounds, checks)
        except Fault as error:
            if not _correct(values, error):
                return policy


def _for_policy(bounds: Bounds, policy: Policy) -> Bounds:
    """Allow retries as early as the policy's own, unless the operator has set a minimum."""
    if not bounds.is_default("min_wait"):
        return bounds
    return replace(bounds, min_wait=min((bounds.min_wait, *policy.waits)))


def _mutable_copy(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {name: _mutable_copy(item) for name, item in value.items()}
    return list(value) if isinstance(value, list | tuple) else value


def _correct(values: dict[str, Any], error: Fault) -> bool:
    """Clamp or remove the value that the error names. Return whether anything changed."""
    steps = error.path.split("/")
    if steps[0] not in values:
        return False
    if error.nearest is None:
        del values[steps[0]]
        return True
    place: Any = values
    for step in steps[:-1]:
        place = place[step]
    place[int(steps[-1]) if isinstance(place, list) else steps[-1]] = error.nearest
    return True


_NAME = re.compile("[a-z][a-z0-9_-]{0,63}")


def custom_policy(
    name: str,
    definition: Mapping[str, object],
    presets: Mapping[str, Policy],
    bounds: Bounds = DEFAULT_BOUNDS,
) -> Policy:
    """Return a policy of the operator's own: ``{"base": "strict", …}`` and overrides of that preset.

    ``definition`` may also hold the defaults for new endpoints: ``default_signing``, ``default_format``,
    ``default_ordering`` and ``default_max_in_flight``.

    Raises ``Fault`` when the name is taken or not made of lower-case letters, digits, ``-`` and
    ``_``, when the base is unknown, or as ``with_overrides`` does.
    """
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise Fault("", "the name must be 1 to 64 characters of a-z, 0-9, - and _, starting with a letter")
    if name in presets:
        raise Fault("", "the name is already used by a preset; choose a different name")
    values = dict(mapping("", definition))
    base = presets[choice("base", values.pop("base", None), tuple(presets))]
    return replace(_validated(base, values, bounds, OVERRIDES | DEFAULTS), name=name)
