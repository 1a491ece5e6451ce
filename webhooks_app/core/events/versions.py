"""The payload versions that a request states, and those that an endpoint is pinned to.

A pinned endpoint keeps receiving these versions after the project publishes newer ones.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Final, NamedTuple

# The stored event attribute that holds the version of the type's schema at the time of `emit()`.
SCHEMA_VERSION: Final = "schema_version"
# In an endpoint's format history, this key says that the endpoint was pinned together with all subscribers of
# a type, so its versions were not chosen for it individually.
BULK_PIN: Final = "bulk_pin"
# This key limits a pin to some types. It maps each of them to whether it was pinned in bulk. The entry still
# has all versions, so that a release that ignores the key reads a complete pin with the same versions.
PINNED_TYPES: Final = "pinned_types"

# Most events are at version 1, and this finds the others without parsing their attributes.
_LATER_VERSION: Final = re.compile(rf'"{SCHEMA_VERSION}": ?([2-9]|\d\d+)[,}}]')


class PayloadVersion(NamedTuple):
    """The project's API_VERSION and an event type's `version`."""

    api: str
    schema: int


def add_type_version(envelope: bytes, attributes: str | None) -> bytes:
    """Return the envelope with the version in its stored attributes, unless that is version 1.

    The field `type_version` is added when an event is read, so the previous release can read stored bodies.
    """
    match = _LATER_VERSION.search(attributes) if attributes else None
    return set_type_version(envelope, int(match[1])) if match else envelope


def set_type_version(envelope: bytes, version: int) -> bytes:
    """Return the envelope with this `type_version` after `type`. All other bytes are unchanged."""
    head, next_key, rest = envelope.partition(b',"api_version":')
    if not next_key:  # A damaged body must fail only its own event, when it is rendered.
        return envelope
    return b'%b,"type_version":%d%b%b' % (head.partition(b',"type_version":')[0], version, next_key, rest)


def list_available_versions(current: int, previous: Iterable[int], *, has_converter: bool) -> list[int]:
    """Return the versions of a type that customers can choose, oldest first.

    `previous` has the earlier versions whose schemas are registered. A converter may not know any other.
    """
    return [*sorted(previous), current] if has_converter else [current]


def is_downgrade(source: PayloadVersion, target: PayloadVersion, current_api: str) -> bool:
    """Return whether the target is known to be older. Of two API versions, only the current one is newer."""
    if source.schema != target.schema:
        return source.schema > target.schema
    return source.api == current_api != target.api


@dataclass(frozen=True, slots=True)
class PinnedVersions:
    """The versions at the time an endpoint was pinned.

    Attributes:
        api: The project's API_VERSION.
        schemas: Pairs of an event type and its version. Types that had version 1 are omitted.
        types: The only types that are pinned, or None if the API version and all types are.
    """

    api: str
    schemas: frozenset[tuple[str, int]] = frozenset()
    types: frozenset[str] | None = None

    def covers(self, event_type: str) -> bool:
        """Return whether a type is pinned."""
        return self.types is None or event_type in self.types

    def get(self, event_type: str) -> PayloadVersion:
        """Return the stored versions for a type. See `resolve()` for those that apply."""
        return PayloadVersion(self.api, dict(self.schemas).get(event_type, 1))

    def resolve(self, event_type: str, unpinned: PayloadVersion) -> PayloadVersion:
        """Return the version that the endpoint expects, given the one that an unpinned endpoint gets."""
        if not self.covers(event_type):
            return unpinned
        stored = self.get(event_type)
        return stored if self.types is None else PayloadVersion(unpinned.api, stored.schema)

    def complete(self, current: PinnedVersions) -> PinnedVersions:
        """Return a pin of everything, with the `current` versions for whatever is not pinned yet."""
        if self.types is None:
            return self
        versions = dict(current.schemas) | {name: self.get(name).schema for name in self.types}
        return PinnedVersions(current.api, frozenset(pair for pair in versions.items() if pair[1] > 1))


def read_pinned_versions(entry: Mapping[str, Any]) -> PinnedVersions | None:
    """Return the versions in an entry of an endpoint's format history, or None if it is not pinned.

    Malformed values are ignored.
    """
    api_version = entry.get("api_version")
    if not isinstance(api_version, str):
        return None
    schemas = entry.get("schema_versions")
    pairs = schemas.items() if isinstance(schemas, dict) else ()
    types = entry.get(PINNED_TYPES)
    return PinnedVersions(
        api_version,
        frozenset(pair for pair in pairs if isinstance(pair[1], int)),
        frozenset(types) if isinstance(types, dict) else None,
    )


def is_pinned_in_bulk(entry: Mapping[str, Any], event_type: str) -> bool:
    """Return whether an entry's version of a type was chosen for all subscribers."""
    types = entry.get(PINNED_TYPES)
    return bool(types.get(event_type) if isinstance(types, dict) else entry.get(BULK_PIN))


def pin_type(
    pinned: PinnedVersions | None, event_type: str, version: int, default: PinnedVersions
) -> PinnedVersions:
    """Return a pin that also covers a version of a type. `default` has the versions of what is not pinned."""
    pinned = pinned or replace(default, types=frozenset())
    complete = pinned.complete(default)
    versions = {**dict(complete.schemas), event_type: version}
    return PinnedVersions(
        complete.api,
        frozenset(pair for pair in versions.items() if pair[1] > 1),
        None if pinned.types is None else pinned.types | {event_type},
    )


def pin_history(
    history: Sequence[dict[str, Any]],
    event_type: str,
    version: int,
    *,
    since: float,
    default: PinnedVersions,
    is_bulk: bool,
    only: bool,
) -> list[dict[str, Any]]:
    """Return a format history, newest first, in which a type is pinned from the Unix time `since` onward.

    Where the endpoint was unpinned, the API and the other types get the versions in `default`, or with
    `only`, stay unpinned.
    """

    def pin(entry: Mapping[str, Any]) -> dict[str, Any]:
        pinned = pin_type(read_pinned_versions(entry), event_type, version, default)
        types = {name: is_pinned_in_bulk(entry, name) for name in pinned.types or ()} | {event_type: is_bulk}
        result = {**entry, "api_version": pinned.api, "schema_versions": dict(sorted(pinned.schemas))}
        result[BULK_PIN] = all(types.values())
        result.pop(PINNED_TYPES, None)
        if only and pinned.types is not None:
            result[PINNED_TYPES] = types
        return result

    later = [entry for entry in history[:-1] if entry["since"] >= since]
    earlier = history[len(later) :]
    entries = [*map(pin, later), pin(earlier[0]) | {"since": since}, *earlier]
    # Of the entries that start at the same time, only the newest ever applies.
    return [next(group) for _, group in groupby(entries, key=lambda entry: entry["since"])]
