"""The groups in which statistics are counted, and the limit on their number."""

from collections import Counter
from datetime import datetime
from typing import NamedTuple

from ..scheduling.admission import EndpointOwner

# The maximum number of distinct groups that one worker writes per hour. There is also a limit per owner,
# because an owner could bypass the limit per endpoint by deleting endpoints and creating new ones.
MAX_GROUPS_PER_ENDPOINT = 500
MAX_GROUPS_PER_OWNER = 5_000
# This limits the memory of a worker that sends to very many endpoints within an hour.
MAX_TRACKED_ENDPOINTS = 8_192


class Group(NamedTuple):
    """The primary key of a Statistic row, without the minute.

    `latency` is a bucket of `core.monitoring.histogram`.
    """

    endpoint_id: int
    event_type: str
    outcome: str
    error: str
    http_status: int
    latency: int

    def without_details(self) -> Group:
        """Return the group without the values that a customer can choose freely."""
        return self._replace(event_type="", http_status=0)


class GroupLimiter:
    """Limits the number of distinct groups that a worker writes in an hour.

    Customers choose event types, and receivers choose status codes and response times. Without a limit, a
    customer could fill the statistics table, which every overview reads.
    """

    def __init__(self) -> None:
        self._hour: datetime | None = None
        self._seen: dict[int, tuple[EndpointOwner, set[Group]]] = {}
        self._per_owner: Counter[EndpointOwner] = Counter()

    def limit(self, group: Group, owner: EndpointOwner, now: datetime) -> Group:
        """Return the group, without its details if its endpoint or owner has reached the limit."""
        hour = now.replace(minute=0, second=0, microsecond=0)
        if hour != self._hour:
            self._hour, self._seen, self._per_owner = hour, {}, Counter()
        if group.endpoint_id not in self._seen:
            if len(self._seen) >= MAX_TRACKED_ENDPOINTS:
                self._forget_quiet_endpoints()
            self._seen[group.endpoint_id] = (owner, set())
        _, seen = self._seen[group.endpoint_id]
        if group not in seen:
            if len(seen) >= MAX_GROUPS_PER_ENDPOINT or self._per_owner[owner] >= MAX_GROUPS_PER_OWNER:
                return group.without_details()
            seen.add(group)
            # The platform, whose owner is (None, None), is not counted and so has no limit per owner.
            self._per_owner[owner] += any(owner)
        return group

    def _forget_quiet_endpoints(self) -> None:
        """Keep the half of the endpoints that have the most groups, and so are closest to their limit."""
        ranked = sorted(self._seen.items(), key=lambda item: len(item[1][1]), reverse=True)
        self._seen = dict(ranked[: MAX_TRACKED_ENDPOINTS // 2])
        self._per_owner = Counter()
        for owner, groups in self._seen.values():
            self._per_owner[owner] += len(groups) if any(owner) else 0
