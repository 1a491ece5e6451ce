"""Rate limits, as token buckets for endpoints, tenants and target hosts.

A lease takes tokens in the transaction that claims the deliveries. Deliveries released without an attempt
return their tokens. An endpoint's own bucket is stored in its state row. A shared bucket, such as that of a
tenant or host, has a separate row. Those rows are locked in key order, after the state rows.

An endpoint is unproven if it has failed and never succeeded. All unproven endpoints of a host share a very
low limit, so that retries cannot be used to flood a third party. The unproven endpoints of one owner can use
half of that limit, which leaves tokens for other owners. An endpoint's first success exempts it from the
limit.

A host's own rate can be so low that one backlog uses all of it. That endpoint is polled after each response,
and would take every token before the others looked again. Such a bucket therefore works in *rounds*: once it
is empty, it gives no token until it has enough for a round. All of its endpoints wait for that same time, so
that one lease divides the tokens among them.
"""

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import lru_cache
from json import loads

from ...conf import current
from ...core.chat.limits import DISCORD_HOSTS, DISCORD_SHARED_RATE
from ...core.retries.rate import Rate, count_tokens, parse_rate, seconds_until_round, seconds_until_token
from ...db.transactions import Tx
from ...models import EndpointState
from ..work import ClaimedDelivery, Lease
from .admission import EndpointSnapshot
from .scheduler_state import get_scheduler_state

# When an endpoint's own bucket is empty, the next poll waits for REFILL_SECONDS of tokens, so that 100
# requests per second do not need 100 polls. For a shared bucket, the poll waits for SHARED_REFILL_SECONDS of
# tokens. Otherwise, every endpoint that shares the bucket would be polled ten times per second.
REFILL_SECONDS, SHARED_REFILL_SECONDS = 0.1, 5.0
# If the endpoints that wait for a round need several leases, this jitter varies which of them are first.
ROUND_JITTER_SECONDS = 0.001
# A request takes one extra token from the shared buckets for each multiple of this size.
BYTES_PER_EXTRA_TOKEN = 65_536
# Each worker can use this fraction of a shared limit, its local allowance, without reading the bucket's row.
# Requests to a host with little traffic therefore need no extra query.
LOCAL_FRACTION, MAX_LOCAL_BUCKETS = 0.01, 50_000
TENANT_PREFIX = "tenant:"
HOST_PREFIX = "host:"
UNPROVEN_HOST_PREFIX = "unproven:host:"


@lru_cache(maxsize=4096)
def resolve_rate(text: str) -> Rate | None:
    """Parse a stored rate limit from JSON. Return None if it is invalid."""
    try:
        return parse_rate(loads(text))
    except ValueError:
        return None


# RFC 3986 §3.2: the authority ends at "/", "?" or "#", and an IPv6 address is in brackets.
_HOST = re.compile(r"^[^:]*://(?:[^/?#]*@)?(\[[^\]/?#]*\]|[^:/?#]*)")


def get_host(url: str) -> str:
    """Return the host of a stored URL, in lower case."""
    match = _HOST.match(url)
    return match[1].lower().rstrip(".") if match else ""


def count_refill_tokens(rate: Rate, seconds: float) -> float:
    """Return the tokens that an empty bucket gains in `seconds`, but at least one."""
    return max(1.0, min(rate.burst, rate.per_second * seconds))


@dataclass(slots=True)
class Bucket:
    """A token bucket that holds `tokens` at the time `at`. This transaction has used `taken` of them.

    Attributes:
        has_rounds: the bucket is that of a host with its own rate.
        was_empty: the last transaction that took tokens left none.
    """

    rate: Rate
    tokens: float
    at: datetime
    taken: int = 0
    has_rounds: bool = False
    was_empty: bool = False

    @property
    def tokens_left(self) -> int:
        """The number of whole tokens that can still be taken."""
        if self.has_rounds and self.was_empty and seconds_until_round(self.rate, self.tokens):
            return 0
        # The small addition keeps a floating-point error from rounding a whole token down.
        return int(self.tokens + 1e-9) - self.taken

    def wait(self, refill_seconds: float) -> float:
        """Return the seconds until the bucket holds the tokens of `refill_seconds`, or at least one token."""
        return seconds_until_token(
            self.rate, self.tokens - self.taken - count_refill_tokens(self.rate, refill_seconds) + 1.0
        )


def _refill_bucket(rate: Rate, tokens: float | None, since: datetime | None, now: datetime) -> Bucket:
    """Return a bucket refilled up to `now`.

    A transaction that waited for the lock can have an earlier `now` than the previous one. The bucket's time
    never moves back, because that would add the same tokens twice.
    """
    counted_at = now if since is None else max(since, now)
    was_empty = tokens is not None and tokens < 1
    return Bucket(rate, count_tokens(rate, tokens, since, now), counted_at, was_empty=was_empty)


@dataclass(slots=True)
class Buckets:
    """The buckets that apply to the endpoints of a lease. The object is false if there are no buckets.

    Attributes:
        by_endpoint: each endpoint's own bucket, by endpoint ID.
        shared: the locked shared buckets, by key.
        keys: the keys of the shared buckets that apply to each endpoint.
    """

    by_endpoint: dict[int, Bucket] = field(default_factory=dict)
    shared: dict[str, Bucket] = field(default_factory=dict)
    keys: dict[int, tuple[str, ...]] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.by_endpoint) or bool(self.shared)

    def take(self, endpoint_id: int, count: int) -> int:
        """Take up to `count` tokens from each of the endpoint's buckets, and return the number taken."""
        buckets = self._get_all(endpoint_id)
        taken = max(0, min([count, *(bucket.tokens_left for bucket in buckets)]))
        for bucket in buckets:
            bucket.taken += taken
        return taken

    def divide_rounds(self, endpoint_ids: Collection[int]) -> dict[int, int]:
        """Return an equal share of the tokens for each of these endpoints whose host has its own rate."""
        shares: dict[int, int] = {}
        for key, bucket in self.shared.items():
            if bucket.has_rounds:
                members = [member for member in endpoint_ids if key in self.keys.get(member, ())]
                shares |= {member: max(1, bucket.tokens_left // len(members)) for member in members}
        return shares

    def refund(self, endpoint_id: int, count: int) -> None:
        """Return the tokens of deliveries that are not claimed after all."""
        for bucket in self._get_all(endpoint_id):
            bucket.taken -= count

    def wait(self, endpoint_id: int, offset: float) -> float:
        """Return the seconds until the endpoint's empty buckets have tokens again.

        `offset` in [0, 1) adds jitter for shared buckets, so that the same endpoints are not always first.
        All endpoints of a lease use the same offset.
        """
        endpoint_wait = (
            self.by_endpoint[endpoint_id].wait(REFILL_SECONDS) if endpoint_id in self.by_endpoint else 0.0
        )
        waits = [endpoint_wait]
        for key in self.keys.get(endpoint_id, ()):
            bucket = self.shared[key]
            if bucket.tokens_left >= 1:
                continue
            if bucket.has_rounds:
                seconds = seconds_until_round(bucket.rate, bucket.tokens - bucket.taken)
                waits.append(seconds + offset * ROUND_JITTER_SECONDS)
                continue
            soonest = bucket.wait(SHARED_REFILL_SECONDS / 2)
            latest = bucket.wait(SHARED_REFILL_SECONDS)
            if key.startswith(TENANT_PREFIX) and latest > SHARED_REFILL_SECONDS:
                # Nothing notifies the workers when a tenant's rate is raised.
                soonest = SHARED_REFILL_SECONDS / 2
                latest = SHARED_REFILL_SECONDS
            waits.append(soonest + offset * (latest - soonest))
        return max(waits)

    def _get_shared(self, endpoint_id: int) -> list[Bucket]:
        return [self.shared[key] for key in self.keys.get(endpoint_id, ())]

    def _get_all(self, endpoint_id: int) -> list[Bucket]:
        buckets = self._get_shared(endpoint_id)
        return [*buckets, self.by_endpoint[endpoint_id]] if endpoint_id in self.by_endpoint else buckets


def name_host_setting(url: str) -> str:
    """Return the name of the setting that limits the rate to a stored URL's host."""
    return "RATE_LIMITS_BY_HOST" if get_host(url) in current().RATE_LIMITS_BY_HOST else "HOST_RATE_LIMIT"


def get_shared_limits(
    tenant_id: str | None,
    partner_id: str | None,
    url: str,
    *,
    unproven: bool,
    tenant_rate: Rate | None = None,
) -> dict[str, Rate]:
    """Return the rate limits that an endpoint shares with others, by bucket key.

    `tenant_rate` is the tenant's own rate, which replaces TENANT_RATE_LIMIT.
    """
    settings = current()
    limits = {}
    owner = f"partner:{partner_id}" if tenant_id is None else f"{TENANT_PREFIX}{tenant_id}"
    owner_rate = tenant_rate or settings.TENANT_RATE_LIMIT
    is_platform = tenant_id is None and partner_id is None
    if owner_rate is not None and not is_platform:
        limits[owner] = owner_rate
    host = get_host(url)
    if (host_rate := settings.RATE_LIMITS_BY_HOST.get(host, settings.HOST_RATE_LIMIT)) is not None:
        limits[f"{HOST_PREFIX}{host}"] = host_rate
    if host in DISCORD_HOSTS and settings.HOST_RATE_LIMIT is not None:
        limits[f"{HOST_PREFIX}*discord"] = DISCORD_SHARED_RATE
    if unproven and (unproven_rate := settings.UNPROVEN_RATE_LIMIT) is not None:
        limits[f"{UNPROVEN_HOST_PREFIX}{host}"] = unproven_rate
        # A limit per host is not enough, because one owner could register many host names that point to the
        # same third party.
        if not is_platform:
            limits[f"unproven:{owner}"] = Rate(
                unproven_rate.per_second / 2, max(1.0, unproven_rate.burst / 2)
            )
    return limits


def read_buckets(
    tx: Tx, endpoints: Sequence[EndpointSnapshot], request_counts: Mapping[int, int], now: datetime
) -> Buckets:
    """Read and refill the buckets of these endpoints, and lock the shared buckets.

    `request_counts` has the number of requests that each endpoint could send. A shared bucket is skipped if
    the worker's local allowance covers all of those requests.
    """
    buckets = Buckets()
    demand: dict[str, int] = {}
    limits: dict[str, Rate] = {}
    for endpoint in endpoints:
        if endpoint.rate is not None:
            buckets.by_endpoint[endpoint.endpoint_id] = _refill_bucket(
                endpoint.rate, endpoint.state.tokens, endpoint.state.tokens_at, now
            )
        for key in endpoint.shared_limits:
            demand[key] = demand.get(key, 0) + request_counts[endpoint.endpoint_id]
        limits |= endpoint.shared_limits
    to_lock = {
        key: rate
        for key, rate in limits.items()
        if not _take_local_tokens(
            key, rate, demand[key], now, local_tokens=get_scheduler_state().local_tokens
        )
    }
    if to_lock:
        buckets.keys = {
            endpoint.endpoint_id: tuple(to_lock.keys() & endpoint.shared_limits.keys())
            for endpoint in endpoints
        }
        buckets.shared = lock_buckets(tx, to_lock, now)
        own_rates = current().RATE_LIMITS_BY_HOST
        for key, bucket in buckets.shared.items():
            bucket.has_rounds = key.removeprefix(HOST_PREFIX) in own_rates
    return buckets


@lru_cache(maxsize=16)
def _get_local_rate(rate: Rate) -> Rate:
    return Rate(rate.per_second * LOCAL_FRACTION, rate.burst * LOCAL_FRACTION)


def _take_local_tokens(
    key: str, rate: Rate, count: int, now: datetime, *, local_tokens: dict[str, tuple[float, datetime]]
) -> bool:
    """Take `count` tokens from the local allowance of a shared limit, and return whether it had enough."""
    local_rate = _get_local_rate(rate)
    if local_rate.burst < count:
        return False
    tokens, since = local_tokens.get(key, (None, None))
    remaining = count_tokens(local_rate, tokens, since, now) - count
    if remaining < 0:
        return False
    if len(local_tokens) >= MAX_LOCAL_BUCKETS:
        local_tokens.clear()
    local_tokens[key] = remaining, now
    return True


_TABLE = "webhooks_app_ratebucket"
_TYPES = {"key": "text", "tokens": "double precision", "updated_at": "timestamptz"}


def lock_buckets(tx: Tx, limits: Mapping[str, Rate], now: datetime) -> dict[str, Bucket]:
    """Lock the buckets in key order and return them refilled. A new bucket starts full."""
    keys = sorted(limits)
    # Always insert first. Inserting the missing rows after locking the others could deadlock. ON CONFLICT
    # alone would visit each dead version of an existing row.
    tx.execute(
        f"""
        INSERT INTO {_TABLE} (key, tokens, updated_at)
        SELECT *
        FROM %(rows)s
        WHERE (SELECT 1 {tx.dialect.busy_row_sql(_TABLE, "key", "v.key")}) IS NULL
        ON CONFLICT (key) DO NOTHING
        """,
        {"rows": tx.dialect.values_table(_TYPES, [(key, limits[key].burst, now) for key in keys])},
    )
    _lock(tx, keys)
    stored = {key: (tokens, tx.dialect.parse_datetime(at)) for key, tokens, at in tx.fetchall()}
    # A bucket that was pruned between the two statements had been full for a long time.
    return {key: _refill_bucket(limits[key], *stored.get(key, (None, None)), now) for key in keys}


def _lock(tx: Tx, keys: Collection[str]) -> None:
    # Wait for the lock even if `tx.skip_locked` is set, because a bucket is locked only for one short
    # transaction.
    tx.execute(
        *tx.dialect.lock_busy_rows(
            _TABLE, "key", keys, columns=", ".join(_TYPES), lock_clause=tx.dialect.row_lock_sql
        )
    )


def count_size_tokens(lease: Lease, sizes: Mapping[int, int]) -> Counter[int]:
    """Return each endpoint's extra tokens: one per 64 KiB of a request.

    `sizes` has the body sizes by event primary key.
    """
    tokens: Counter[int] = Counter()
    for group in lease.groups:
        # A manual attempt takes no tokens. Its caller's transaction could keep the shared buckets locked.
        if group[0].trigger == "manual":
            continue
        endpoint_id, body_sizes = group[0].endpoint_id, [sizes.get(each.event_id, 0) for each in group]
        if (total := sum(body_sizes)) >= BYTES_PER_EXTRA_TOKEN:
            is_atomic = lease.endpoints[endpoint_id].atomic_batches
            tokens[endpoint_id] += sum(
                size // BYTES_PER_EXTRA_TOKEN for size in ([total] if is_atomic else body_sizes)
            )
    # Unary plus drops the zero counts.
    return +tokens


def charge_bytes(tx: Tx, lease: Lease, tokens: Mapping[int, int]) -> None:
    """Take extra tokens from each endpoint's shared buckets, which may become negative.

    A few large requests can overload a host just as many small ones can.
    """
    costs: dict[str, int] = {}
    limits: dict[str, Rate] = {}
    for endpoint_id, extra in tokens.items():
        for key, rate in lease.endpoints[endpoint_id].shared_limits.items():
            if not key.startswith(
                UNPROVEN_HOST_PREFIX
            ):  # A negative balance would block other owners' retries.
                limits[key] = rate
                costs[key] = costs.get(key, 0) + extra
    if costs:
        buckets = lock_buckets(tx, limits, lease.claimed_at)
        for key, bucket in buckets.items():
            bucket.taken = costs[key]
        save_buckets(tx, buckets)


def save_buckets(tx: Tx, buckets: Mapping[str, Bucket]) -> None:
    """Save the locked buckets from which tokens were taken."""
    if rows := [
        (key, bucket.tokens - bucket.taken, bucket.at) for key, bucket in buckets.items() if bucket.taken
    ]:
        tx.execute(
            f"""
            UPDATE {_TABLE}
            SET tokens = v.tokens,
                updated_at = v.updated_at
            FROM %(rows)s
            WHERE {tx.dialect.is_busy_row_sql(_TABLE, "key", "v.key")}
            """,
            {"rows": tx.dialect.values_table(_TYPES, rows)},
        )


def refund_tokens(
    tx: Tx, lease: Lease, released: Sequence[ClaimedDelivery], states: Mapping[int, EndpointState]
) -> None:
    """Refund the tokens of deliveries released without an attempt.

    A refund can raise a bucket above its burst size. That is harmless, because the excess is dropped when the
    bucket is read.
    """
    shared_refunds: Counter[str] = Counter()
    for delivery in released:
        endpoint = lease.endpoints[delivery.endpoint_id]
        state = states[delivery.endpoint_id]
        if endpoint.atomic_batches:
            continue  # The whole batch used only one token.
        if endpoint.rate is not None and state.tokens is not None:
            state.tokens += 1
        shared_refunds.update(endpoint.shared_limits.keys() & lease.limits)
    if shared_refunds:
        _lock(tx, shared_refunds)
        tx.execute(
            f"""
            UPDATE {_TABLE}
            SET tokens = tokens + v.refund
            FROM %(rows)s
            WHERE {tx.dialect.is_busy_row_sql(_TABLE, "key", "v.name")}
            """,
            {
                "rows": tx.dialect.values_table(
                    {"name": "text", "refund": "int"}, sorted(shared_refunds.items())
                )
            },
        )
