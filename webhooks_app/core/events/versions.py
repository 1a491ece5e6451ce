"""The payload versions that an endpoint is pinned to.

A pinned endpoint keeps receiving these versions after the project publishes newer ones.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

# The stored event attribute that holds the version of the type's schema at the time of `emit()`.
SCHEMA_VERSION: Final = "schema_version"
# In an endpoint's format history, this key says that the endpoint was pinned together with all subscribers of
# a type, so its versions were not chosen for it individually.
BULK_PIN: Final = "bulk_pin"


class PayloadVersion(NamedTuple):
    """The project's API_VERSION and an event type's `version`."""

    api: str
    schema: int


@dataclass(frozen=True, slots=True)
class PinnedVersions:
    """The versions at the time an endpoint was pinned.

    Attributes:
        api: The project's API_VERSION.
        schemas: Pairs of an event type and its version. Types that had version 1 are omitted.
    """

    api: str
    schemas: frozenset[tuple[str, int]] = frozenset()

    def get(self, event_type: str) -> PayloadVersion:
        """Return the version that the endpoint expects for a type."""
        return PayloadVersion(self.api, dict(self.schemas).get(event_type, 1))


def read_pinned_versions(entry: Mapping[str, Any], *, pins_snapshots: bool) -> PinnedVersions | None:
    """Return the versions in an entry of an endpoint's format history, or None if it is not pinned.

    Malformed values are ignored. `pins_snapshots` is the PIN_SNAPSHOT_ENDPOINTS setting.
    """
    api_version = entry.get("api_version")
    if not isinstance(api_version, str) or (entry.get("payload_mode") == "snapshot" and not pins_snapshots):
        return None
    schemas = entry.get("schema_versions")
    pairs = schemas.items() if isinstance(schemas, dict) else ()
    return PinnedVersions(api_version, frozenset(pair for pair in pairs if isinstance(pair[1], int)))


def pin_history(
    history: Sequence[dict[str, Any]],
    event_type: str,
    version: int,
    *,
    since: float,
    default: PinnedVersions,
    is_bulk: bool,
) -> list[dict[str, Any]]:
    """Return a format history, newest first, in which a type is pinned from the Unix time `since` onward.

    Where the endpoint was unpinned, the API and the other types get the versions in `default`.
    """

    def pin(entry: Mapping[str, Any]) -> dict[str, Any]:
        pinned = read_pinned_versions(entry, pins_snapshots=True) or default
        versions = {**dict(pinned.schemas), event_type: version}
        schemas = {name: number for name, number in versions.items() if number > 1}
        return {**entry, "api_version": pinned.api, "schema_versions": schemas, BULK_PIN: is_bulk}

    later = [entry for entry in history[:-1] if entry["since"] >= since]
    earlier = history[len(later) :]
    return [*map(pin, later), pin(earlier[0]) | {"since": since}, *earlier]
