"""The payload versions that an endpoint is pinned to.

A pinned endpoint keeps receiving these versions after the project publishes newer ones.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

# The stored event attribute that holds the version of the type's schema at the time of `emit()`.
SCHEMA_VERSION: Final = "schema_version"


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
