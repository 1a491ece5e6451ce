"""Rate limits in a lease: token buckets of endpoints (in their state rows), tenants and target hosts.

A webhook that has failed and never succeeded is unproven: nobody has shown that its receiver wants anything.
All of one host share a bucket that lets a trickle through, so that nobody can turn retries against a
stranger, and one owner has half as much, so that others there get theirs; the first success ends that.

Whoever claims deliveries takes their tokens in the same transaction; what is released unattempted gives them
back. The buckets of tenants and hosts are rows of their own, locked by key after the state rows.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import lru_cache
from json import loads

from ..conf import current
from ..core.rate import Rate, available, parse_rate, wait_for_one
from ..db.transactions import Tx
from ..models import EndpointState
from .admission import Gate
from .work import ClaimedDelivery, Lease

# Seconds of a rate that a wake takes in one go: a hundred a second need no hundred wakes. Of a shared rate it
# is more: each of those who wait for it would else look in vain ten times a second.
GATHERING, GATHERING_SHARED = 0.1, 5.0
TOKEN_BYTES = 65_536
# Part of a shared limit that each process gives out without asking its row: quiet hosts cost no statement.
UNASKED, MOST_UNASKED = 0.01, 50_000
UNPROVEN_HOST = "unproven:host:"


@lru_cache(maxsize=4096)
def resolve_rate(text: str) -> Rate | None:
    """Return the limit that a row holds (JSON text); None for one that no action writes."""
    try:
        return parse_rate(loads(text))
    except ValueError:
        return None


# RFC 3986 §3.2: the authority ends at "/", "?" or "#"; a literal IPv6 address stands in brackets.
_HOST = re.compile(r"^[^:]*://(?:[^/?#]*@)?(\[[^\]/?#]*\]|[^:/?#]*)")


def host_of(url: str) -> str:
    """Return the host of a stored URL, in lower case."""
    match = _HOST.match(url)
    return match[1].lower().rstrip(".") if match else ""


def gathered(rate: Rate, seconds: float) -> float:
    """Return the tokens that an empty bucket holds after so many seconds, but no less than one."""
    return max(1.0, min(rate.burst, rate.per_second * seconds))


@dataclass(slots=True)
class Bucket:
    """The tokens there are `at` the present moment, and how many were taken."""

    rate: Rate
    tokens: float
    at: datetime
    taken: int = 0

    @property
    def left(self) -> int:
        """Whole tokens left."""
        return int(self.tokens + 1e-9) - self.taken

    def wait(self, gathering: float) -> float:
        """Return the seconds until it holds what flows in within `gathering` seconds, one token at least."""
        return wait_for_one(self.rate, self.tokens - self.taken - gathered(self.rate, gathering) + 1.0)


def _bucket(rate: Rate, tokens: float | None, since: datetime | None, now: datetime) -> Bucket:
    """Return a bucket as full as it is now.

    Who waited for its lock may come with an earlier moment than the one before: time never goes back, or what
    flowed in meanwhile would flow in twice.
    """
    return Bucket(rate, available(rate, tokens, since, now), now if since is None else max(since, now))


@dataclass(slots=True)
class Buckets:
    """Every limit that concerns the endpoints of a lease; empty when there is none."""

    own: dict[int, Bucket] = field(default_factory=dict)
    shared: dict[str, Bucket] = field(default_factory=dict)
    keys: dict[int, tuple[str, ...]] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.own) or bool(self.shared)

    def take(self, endpoint_id: int, wanted: int) -> int:
        """Take so many tokens of an endpoint, or as many as there are; return how many that is."""
        mine = self._of(endpoint_id)
        taken = max(0, min([wanted, *(bucket.left for bucket in mine)]))
        for bucket in mine:
            bucket.taken += taken
        return taken

    def put_back(self, endpoint_id: int, count: int) -> None:
        """Give back what was taken for something that is not claimed after all."""
        for bucket in self._of(endpoint_id):
            bucket.taken -= count

    def wait(self, endpoint_id: int, turn: float) -> float:
        """Return in how many seconds the endpoint may have more tokens from its empty buckets.

        `turn` in [0, 1) chooses the moment for a shared one, or the same endpoints would always be first. All
        of a lease come together.
        """
        own = self.own[endpoint_id].wait(GATHERING) if endpoint_id in self.own else 0.0
        empty = [bucket for bucket in self._shared(endpoint_id) if bucket.left < 1]
        waits = [(each.wait(GATHERING_SHARED / 2), each.wait(GATHERING_SHARED)) for each in empty]
        return max([own, *(soonest + turn * (latest - soonest) for soonest, latest in waits)])

    def _shared(self, endpoint_id: int) -> list[Bucket]:
        return [self.shared[key] for key in self.keys.get(endpoint_id, ())]

    def _of(self, endpoint_id: int) -> list[Bucket]:
        mine = self._shared(endpoint_id)
        return [*mine, self.own[endpoint_id]] if endpoint_id in self.own else mine


def shared_limits(
    tenant_id: str | None, partner_id: str | None, url: str, *, unproven: bool
) -> dict[str, Rate]:
    """Return the limits that an endpoint has in common with others, by the keys of their buckets."""
    settings, limits = current(), {}
    owner = f"partner:{partner_id}" if tenant_id is None else f"tenant:{tenant_id}"
    is_platforms = tenant_id is None and partner_id is None
    if settings.TENANT_RATE_LIMIT is not None and not is_platforms:
        limits[owner] = settings.TENANT_RATE_LIMIT
    if settings.HOST_RATE_LIMIT is not None:
        limits[f"host:{host_of(url)}"] = settings.HOST_RATE_LIMIT
    if unproven and (trickle := settings.UNPROVEN_RATE_LIMIT) is not None:
        limits[f"{UNPROVEN_HOST}{host_of(url)}"] = trickle
        # One owner may know a thousand names of the same stranger.
        if not is_platforms:
            limits[f"unproven:{owner}"] = Rate(trickle.per_second / 2, max(1.0, trickle.burst / 2))
    return limits


def read_buckets(tx: Tx, gates: Sequence[Gate], due: Mapping[int, int], now: datetime) -> Buckets:
    """Read the buckets of these endpoints, as full as they are now; lock those that are shared.

    `due` is how many deliveries of each could leave. A bucket that hardly notices them is left out.
    """
    buckets = Buckets()
    wanted: dict[str, int] = {}
    limits: dict[str, Rate] = {}
    for gate in gates:
        if gate.rate is not None:
            buckets.own[gate.endpoint_id] = _bucket(gate.rate, gate.state.tokens, gate.state.tokens_at, now)
        for key in gate.shared:
            wanted[key] = wanted.get(key, 0) + due[gate.endpoint_id]
        limits |= gate.shared
    asked = {key: rate for key, rate in limits.items() if not _is_little(key, rate, wanted[key], now)}
    if asked:
        buckets.keys = {gate.endpoint_id: tuple(asked.keys() & gate.shared.keys()) for gate in gates}
        buckets.shared = lock_buckets(tx, asked, now)
    return buckets


_unasked: dict[str, tuple[float, datetime]] = {}


@lru_cache(maxsize=16)
def _own_share(rate: Rate) -> Rate:
    return Rate(rate.per_second * UNASKED, rate.burst * UNASKED)


def _is_little(key: str, rate: Rate, wanted: int, now: datetime) -> bool:
    """Whether this process may let so many through on its own account, and note them there."""
    own = _own_share(rate)
    if own.burst < wanted:
        return False
    tokens, since = _unasked.get(key, (None, None))
    left = available(own, tokens, since, now) - wanted
    if left < 0:
        return False
    if len(_unasked) >= MOST_UNASKED:
        _unasked.clear()
    _unasked[key] = left, now
    return True


_LOCK = "SELECT key, tokens, updated_at FROM webhooks_app_ratebucket WHERE {} ORDER BY key"
_TYPES = {"key": "text", "tokens": "double precision", "updated_at": "timestamptz"}


def lock_buckets(tx: Tx, limits: Mapping[str, Rate], now: datetime) -> dict[str, Bucket]:
    """Lock buckets by key and return them as full as they are now; new ones are full."""
    keys, moment = sorted(limits), tx.dialect.time(now)
    # Each time: whoever made the missing ones behind the lock of others could lock somebody up.
    tx.insert(
        "webhooks_app_ratebucket",
        _TYPES,
        [(key, limits[key].burst, moment) for key in keys],
        tail="ON CONFLICT (key) DO NOTHING",
    )
    condition, values = tx.dialect.among("key", keys)
    # Waiting even where state rows are skipped: a bucket is held for the length of a lease only.
    tx.execute(f"{_LOCK.format(condition)} {tx.dialect.lock_row}", values)
    found = {key: (tokens, tx.dialect.moment(at)) for key, tokens, at in tx.rows()}
    # One that is pruned in between had been full for long.
    return {key: _bucket(limits[key], *found.get(key, (None, None)), now) for key in keys}


def tokens_for_bytes(lease: Lease, sizes: Mapping[int, int]) -> Counter[int]:
    """Return by endpoint a token for each 64 KiB of a body, or of an object; `sizes` are bytes by event."""
    tokens: Counter[int] = Counter()
    for unit in lease.units:
        key, bodies = unit[0].endpoint_id, [sizes.get(each.event_id, 0) for each in unit]
        if (total := sum(bodies)) >= TOKEN_BYTES:
            is_object = lease.gates[key].gathers is not None
            tokens[key] += sum(size // TOKEN_BYTES for size in ([total] if is_object else bodies))
    return +tokens


def charge_bytes(tx: Tx, lease: Lease, tokens: Mapping[int, int]) -> None:
    """Take so many more tokens from the shared buckets of each endpoint; they may go into debt.

    Few requests of many bytes are a flood as well.
    """
    costs: dict[str, int] = {}
    limits: dict[str, Rate] = {}
    for endpoint_id, more in tokens.items():
        for key, rate in lease.gates[endpoint_id].shared.items():
            if not key.startswith(UNPROVEN_HOST):  # its debt would keep others from being retried there
                limits[key] = rate
                costs[key] = costs.get(key, 0) + more
    if costs:
        buckets = lock_buckets(tx, limits, lease.claimed_at)
        for key, bucket in buckets.items():
            bucket.taken = costs[key]
        save_buckets(tx, buckets)


def save_buckets(tx: Tx, buckets: Mapping[str, Bucket]) -> None:
    """Write back the shared buckets that tokens were taken from."""
    time = tx.dialect.time
    rows = [(key, each.tokens - each.taken, time(each.at)) for key, each in buckets.items() if each.taken]
    if rows:
        item, values = tx.dialect.values(
            {"name": "text", "left_over": "double precision", "moment": "timestamptz"}, rows
        )
        tx.execute(
            f"""UPDATE webhooks_app_ratebucket SET tokens = v.left_over, updated_at = v.moment FROM {item}
            WHERE key = v.name""",
            values,
        )


def give_back(
    tx: Tx, lease: Lease, released: Sequence[ClaimedDelivery], states: Mapping[int, EndpointState]
) -> None:
    """Return the tokens of what was claimed and not attempted; buckets never exceed their burst."""
    shared: Counter[str] = Counter()
    for delivery in released:
        gate, state = lease.gates[delivery.endpoint_id], states[delivery.endpoint_id]
        if gate.gathers is not None:
            continue  # all have taken one together
        if gate.rate is not None and state.tokens is not None:
            state.tokens += 1
        shared.update(gate.shared.keys() & lease.limits)
    if shared:
        condition, values = tx.dialect.among("key", sorted(shared))
        tx.execute(f"{_LOCK.format(condition)} {tx.dialect.lock_row}", values)
        item, values = tx.dialect.values({"name": "text", "more": "int"}, sorted(shared.items()))
        tx.execute(
            f"UPDATE webhooks_app_ratebucket SET tokens = tokens + v.more FROM {item} WHERE key = v.name",
            values,
        )
