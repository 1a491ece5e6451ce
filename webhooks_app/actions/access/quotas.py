"""Limits on the storage and the request time that tenants and partners can use.

In this module, an owner is the tenant or partner whose limits a request counts toward.

The storage quota is a token bucket of bytes for each owner. The bucket refills over RETENTION_DAYS, because
older data has been pruned by then. This module charges API callers the size of each event's body, and a fixed
size for each delivery, audit entry and idempotency key. The delivery pipeline charges retries and long
responses to the endpoint's owner. Platform keys, staff users and direct calls to `emit()` have no quota.

The wait budget is a token bucket of seconds for each owner. It limits how long the owner's API requests can
wait for receivers, DNS servers and slow queries.
"""

import logging
import math
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from time import monotonic
from typing import Final

from django.db import Error, transaction
from django.db.models import F, QuerySet

from ... import conf
from ...core.addresses.ssrf import Target
from ...core.retries.rate import Rate, count_tokens
from ...db import transactions
from ...db.pooling import wait_without_connections
from ...db.rejected_writes import get_rejection
from ...db.transactions import open_cursor
from ...destinations.network import check_endpoint_url, get_net_options
from ...exceptions import InvalidRequest, QuotaExceeded, TooManyRequests
from ...models import RateBucket
from ...pipeline.emitting.quotas import ROW_BYTES, get_quota_key, get_storage_rate, read_remaining
from ...runtime.process import PerProcess
from .actor import Actor
from .loops import check_topic_not_consumed

logger = logging.getLogger("webhooks_app.api")

# The fraction by which an owner can exceed its storage quota in a charge with `overdraw=True`.
OVERDRAFT_RATIO: Final = 0.05
# A test event or resend requires this much free quota, so that its result can be stored afterward. The API
# rate limits prevent the owner's other requests from using this much before the receiver responds.
HEADROOM_BYTES: Final = 1_024 * ROW_BYTES
# A warning is logged when an owner has used this fraction of its storage quota.
WARNING_RATIO: Final = 0.8
# A `RateBucket` row whose key has this prefix records that a warning was logged. Pruning deletes the row
# after a day, which allows the next warning.
_WARNED_PREFIX: Final = "warned:"


@dataclass(frozen=True, slots=True)
class Quota:
    """The storage quota of a tenant or partner and its remainder, in bytes."""

    limit: int
    remaining: int

    @property
    def used(self) -> float:
        """The fraction of the quota that is used. It exceeds 1 if the quota is overdrawn."""
        return 1 - self.remaining / self.limit


def charge(actor: Actor, size: int, *, overdraw: bool = False) -> Quota | None:
    """Deduct `size` bytes from the actor's storage quota.

    Return the updated quota, or None if nothing was charged.

    Call this late in the transaction that writes the data, because the lock on the bucket blocks the owner's
    other writes until the transaction ends.

    Args:
        overdraw: Allow a small overdraft, so that an owner whose events have used up the quota can still
            update, pause and delete endpoints.

    Raises:
        QuotaExceeded: The quota is insufficient. The caller must roll back its transaction.
    """
    settings, rate = conf.current(), get_storage_rate()
    if actor.scope_id is None or rate is None or not size:
        return None
    limit = int(rate.burst)
    minimum = -OVERDRAFT_RATIO * limit if overdraw else 0.0
    remaining_tokens, now = _deduct_tokens(get_quota_key(actor.scope, actor.scope_id), rate, size, minimum)
    if remaining_tokens < minimum:
        raise QuotaExceeded(
            f"the {actor.scope}'s storage quota is {limit:,} bytes per {settings.RETENTION_DAYS} days, and "
            f"{size:,} more bytes would exceed it",
            retry_after=math.ceil((minimum - remaining_tokens) / rate.per_second),
        )
    quota = Quota(limit, int(remaining_tokens))
    if quota.used >= WARNING_RATIO:
        _log_quota_warning(actor, quota, now)
    return quota


def _deduct_tokens(key: str, rate: Rate, amount: float, minimum: float = 0.0) -> tuple[float, datetime]:
    """Deduct `amount` from a bucket, unless the balance would fall below `minimum`.

    Return the resulting balance, whether or not it was saved, and the current time.
    """
    now = transactions.db_now()
    full_bucket = {"tokens": rate.burst, "updated_at": now}
    row, _ = _get_buckets().select_for_update(no_key=True).get_or_create(pk=key, defaults=full_bucket)
    # The previous lock holder may have read the clock after this transaction did.
    now = max(now, row.updated_at)
    remaining_tokens = count_tokens(rate, row.tokens, row.updated_at, now) - amount
    if remaining_tokens >= minimum:
        _get_buckets().filter(pk=key).update(tokens=remaining_tokens, updated_at=now)
    return remaining_tokens, now


def check_quota(actor: Actor) -> None:
    """Raise QuotaExceeded before sending a request whose result could not be stored. Nothing is charged."""
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        charge(actor, HEADROOM_BYTES, overdraw=True)
        transaction.set_rollback(True, using=alias)


def _log_quota_warning(actor: Actor, quota: Quota, now: datetime) -> None:
    """Log a quota warning, at most once a day for each owner."""
    alias, key = conf.current().DATABASE, _WARNED_PREFIX + get_quota_key(actor.scope, str(actor.scope_id))
    _, is_first_warning = _get_buckets().get_or_create(pk=key, defaults={"tokens": 0, "updated_at": now})
    if is_first_warning:
        text = "%s %r has used %d %% of its storage quota (TENANT_STORAGE_BYTES)"
        log_warning = partial(logger.warning, text, actor.scope, actor.scope_id, quota.used * 100)
        transaction.on_commit(log_warning, using=alias, robust=True)


def load_quotas(scope: str, ids: Collection[str]) -> dict[str, Quota]:
    """Return the quotas of these tenants or partners. Those without recent writes are omitted."""
    rate = get_storage_rate()
    if rate is None:
        return {}
    ids_by_key = {get_quota_key(scope, each): each for each in ids}
    with open_cursor() as tx:
        remaining_tokens = read_remaining(tx, ids_by_key, transactions.db_now())
    return {ids_by_key[key]: Quota(int(rate.burst), int(tokens)) for key, tokens in remaining_tokens.items()}


def get_budget_owner(actor: Actor) -> str | None:
    """Return the name under which the actor's request limits are counted, or None for an operator.

    All callers of a tenant or partner share one name. Any other caller has a name of its own.
    """
    if actor.is_operator:
        return None
    return f"{actor.kind}:{actor.id}" if actor.scope_id is None else f"{actor.scope}:{actor.scope_id}"


class RequestSlots:
    """A per-process concurrency limit. One owner can use at most half of the slots, rounded up."""

    def __init__(self, message: str) -> None:
        self._message = message
        # The owner of each occupied slot.
        self._slot_owners: PerProcess[list[str]] = PerProcess(list)

    @contextmanager
    def take(self, actor: Actor, limit: int) -> Iterator[None]:
        """Hold one of `limit` slots. Raise TooManyRequests (`process`) if none is available."""
        owner = get_budget_owner(actor) or f"{actor.kind}:{actor.id}"
        slot_owners = self._slot_owners.get()
        # Appending before counting needs no lock, but two requests for the last slot may both be rejected.
        slot_owners.append(owner)
        try:
            if len(slot_owners) > limit or slot_owners.count(owner) > (limit + 1) // 2:
                raise TooManyRequests(self._message, limit="process", retry_after=1)
            yield
        finally:
            slot_owners.remove(owner)


# The seconds that each owner can spend on slow operations. The budget refills by half a second per second, so
# an owner can keep one thread waiting half of the time.
WAIT_BUDGET = Rate(per_second=0.5, burst=35.0)

_slots = RequestSlots("too many requests are waiting for a receiver, a DNS server or the database")


@contextmanager
def limit_slow_operation(actor: Actor, seconds: float) -> Iterator[None]:
    """Apply the concurrency limit and the wait budget to a slow operation that takes up to `seconds`.

    Use this outside a transaction. Raise TooManyRequests (`process` or `waiting`) if a limit is reached.
    """
    with _limit_waiting(actor, seconds), wait_for_network(actor):
        yield


@contextmanager
def _limit_waiting(actor: Actor, seconds: float, *, is_read: bool = False) -> Iterator[None]:
    if _is_project_code(actor):
        # The project controls the concurrency of its own code. Simultaneous signups must not be throttled.
        yield
        return
    with (
        _slots.take(actor, conf.current().MAX_WAITING_REQUESTS),
        _charge_wait_time(actor, seconds, is_read=is_read),
    ):
        yield


def wait_for_network(actor: Actor) -> AbstractContextManager[None]:
    """Return a context in which the actor's request holds no pooled connection while it waits.

    The project's own code keeps its connections, because it may rely on the state of their sessions.
    """
    return nullcontext() if _is_project_code(actor) else wait_without_connections()


def _is_project_code(actor: Actor) -> bool:
    return actor.is_operator and actor.kind == "system"


# The statement timeout for searches, which can scan millions of rows.
SEARCH_TIMEOUT_SECONDS: Final = 10.0


@contextmanager
def limit_query_time(actor: Actor, error_field: str) -> Iterator[None]:
    """Run expensive queries with a statement timeout, under the limits of `limit_slow_operation()`.

    Use this outside a transaction. If a query times out, raise InvalidRequest and report the error for the
    field `error_field`.
    """
    with _limit_waiting(actor, SEARCH_TIMEOUT_SECONDS, is_read=True):
        try:
            with transactions.statement_timeout(conf.current().DATABASE, SEARCH_TIMEOUT_SECONDS):
                yield
        except transactions.StatementTimeout:
            message = "covers too many events to search in time; narrow the selection"
            raise InvalidRequest([(error_field, message)]) from None


def validate_url(actor: Actor, url: object) -> Target:
    """Validate an endpoint URL, which includes a DNS lookup.

    Raises:
        InvalidRequest: The URL is invalid or blocked.
        InvalidValue: The URL points to a topic that a subscription consumes.
        TooManyRequests: Too many slow operations are in progress.
    """
    with limit_slow_operation(actor, get_net_options().dns_timeout):
        target = check_endpoint_url(url, by_customer=actor.scope != "platform")
    check_topic_not_consumed(str(url))
    return target


@contextmanager
def _charge_wait_time(actor: Actor, seconds: float, *, is_read: bool) -> Iterator[None]:
    """Deduct `seconds` from the owner's wait budget in advance, and refund the unused time afterward.

    A read is not charged while the database rejects writes. Its other limits still apply.
    """
    owner = get_budget_owner(actor)
    if owner is None:
        yield
        return
    key = f"waiting:{owner}"
    try:
        with transaction.atomic(using=conf.current().DATABASE):
            remaining_tokens, _ = _deduct_tokens(key, WAIT_BUDGET, seconds)
    except Error as error:
        if not (is_read and get_rejection(error)):
            raise
        remaining_tokens = None
    if remaining_tokens is None:
        yield
        return
    if remaining_tokens < 0:
        raise TooManyRequests(
            "your recent requests spent too much time waiting for receivers, DNS servers or the database",
            limit="waiting",
            retry_after=math.ceil(-remaining_tokens / WAIT_BUDGET.per_second),
        )
    started = monotonic()
    try:
        yield
    finally:
        # This is negative if the operation overran, so the extra time is charged too.
        unused_seconds = seconds - (monotonic() - started)
        # The bucket refills anyway, so a failed refund must not fail the completed operation.
        with suppress(Error):
            _get_buckets().filter(pk=key).update(tokens=F("tokens") + unused_seconds)


def _get_buckets() -> QuerySet[RateBucket]:
    return RateBucket.objects.all()
