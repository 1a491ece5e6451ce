"""Allocate sequence numbers in the caller's transaction.

Each sequence owner (`emit(owner=...)`) has a counter. The counter is locked before the outbox row is
inserted, and stays locked until the transaction ends. An owner's events are therefore in the same order in
the outbox as their sequence numbers.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from django.db import transaction
from django.db.models import F, Model

from ...db.dialect import Fragment
from ...db.dialect.postgresql import format_array_literal
from ...db.transactions import Tx
from ...models import OwnerSequence

# The tenant ("" for none), the owner kind and the owner ID.
CounterKey = tuple[str, str, str]
# No owner has this key. Its row exists only after a restore, and every new number is above its value, because
# the owners that first appeared after the backup have used numbers but have no counter.
FLOOR_KEY: Final[CounterKey] = ("", "", "")
FLOOR_SQL: Final = """
    COALESCE(
        (
            SELECT f.last
            FROM webhooks_app_ownersequence f
            WHERE f.tenant_id = ''
                AND f.kind = ''
                AND f.owner_id = ''
        ),
        0
    )
"""

# SQLite accepts 32,766 parameters per statement.
_ROWS_PER_STATEMENT: Final = 8_000
_KEY_TYPES: Final = {"tenant_id": "text", "kind": "text", "owner_id": "text"}
_INCREMENT_COUNTERS: Final = f"""
    INSERT INTO webhooks_app_ownersequence AS o (tenant_id, kind, owner_id, last)
    VALUES %(rows)s
    ON CONFLICT (tenant_id, kind, owner_id) DO UPDATE
    SET last = o.last + excluded.last
    RETURNING tenant_id, kind, owner_id, last, {FLOOR_SQL}
"""
_READ_COUNTERS: Final = """
    SELECT tenant_id, kind, owner_id, o.last
    FROM %(keys)s
    JOIN webhooks_app_ownersequence o USING (tenant_id, kind, owner_id)
"""
_LOCK_COUNTERS: Final = """
    INSERT INTO webhooks_app_ownersequence AS o (tenant_id, kind, owner_id, last)
    SELECT *, 0
    FROM unnest(%s::text[], %s::text[], %s::text[])
    ON CONFLICT (tenant_id, kind, owner_id) DO UPDATE
    SET last = o.last
    WHERE false
"""
# The statements for MySQL, which has no RETURNING.
_KEYS_PER_CONDITION: Final = 500
_INCREMENT_MYSQL_COUNTERS: Final = """
    INSERT INTO webhooks_app_ownersequence (tenant_id, kind, owner_id, last)
    VALUES %(rows)s
    ON DUPLICATE KEY UPDATE last = last + VALUES(last)
"""
_READ_MYSQL_COUNTERS: Final = """
    SELECT tenant_id, kind, owner_id, last
    FROM webhooks_app_ownersequence
    WHERE %(keys)s
"""
_HAS_KEY: Final = "(tenant_id = %s AND kind = %s AND owner_id = %s)"


class SequenceOwner(NamedTuple):
    """The counter that numbers an event.

    If the owner is a model instance, `kinds` is the result of `equivalent_kinds()` for its model. The event's
    number is at least `minimum`.
    """

    key: CounterKey
    kinds: tuple[str, ...] = ()
    minimum: int = 1

    def equivalent_keys(self) -> list[CounterKey]:
        """Return the counter key for each model class of the owner, starting with the base model."""
        tenant_id, _, owner_id = self.key
        return [(tenant_id, kind, owner_id) for kind in self.kinds]


def base_model(model: type[Model]) -> type[Model]:
    """Return the topmost concrete model with which `model` shares its primary key."""
    model = model._meta.concrete_model or model
    for parent, link in model._meta.parents.items():
        if link is not None and link.primary_key:
            return base_model(parent)
    return model


def with_subclasses(model: type[Model]) -> Iterator[type[Model]]:
    """Yield `model` and its proxies and child models."""
    if not model._meta.abstract:
        yield model
    for subclass in model.__subclasses__():
        yield from with_subclasses(subclass)


def list_equivalent_models(model: type[Model]) -> list[type[Model]]:
    """Return all models that can represent a row of `model`, starting with the base model."""
    base = base_model(model)
    return [subclass for subclass in with_subclasses(base) if base_model(subclass) is base]


def equivalent_kinds(model: type[Model]) -> tuple[str, ...]:
    """Return the names of the equivalent models, or nothing if the model takes no part in inheritance."""
    kinds = tuple(str(equivalent._meta.model_name) for equivalent in list_equivalent_models(model))
    return kinds if len(kinds) > 1 else ()


def allocate(tx: Tx, owners: Sequence[SequenceOwner | None]) -> list[int | None]:
    """Return the next sequence number for each item of `owners`, and None where there is no owner.

    With model inheritance, one owner can have a separate counter for each of its model classes. The owner's
    next number is then one more than the highest of those counters.
    """
    if not any(owners):
        return [None] * len(owners)
    counts = Counter(owner.key for owner in owners if owner)
    key_groups = [owner.equivalent_keys() for owner in owners if owner and owner.kinds]
    # Always lock the base model's counter, by adding 0 if necessary. All classes of an owner share that lock.
    stored = _increment(tx, {base: 0 for base, *_ in key_groups} | counts)
    floor = stored.pop(FLOOR_KEY, 0)
    last = {key: number - counts[key] for key, number in stored.items()}
    last |= _read(tx, {key for key_group in key_groups for key in key_group} - last.keys())
    numbers: list[int | None] = []
    for owner in owners:
        if owner:
            highest = max(last.get(key, 0) for key in (owner.key, *owner.equivalent_keys()))
            last[owner.key] = max(highest + 1, floor + 1, owner.minimum)
        numbers.append(last[owner.key] if owner else None)
    # Raise the counters whose numbers skipped ahead to a minimum, the floor or another class's counter.
    _increment(tx, {key: last[key] - number for key, number in stored.items() if last[key] > number})
    return numbers


def create_counters(tx: Tx, owners: Sequence[SequenceOwner | None]) -> None:
    """Create and lock the counters on MySQL, before a savepoint in which `allocate()` is called.

    If a rollback to that savepoint removed a new counter, MySQL would lock the gap around it. Transactions
    with unrelated owners could then deadlock.
    """
    if tx.dialect.supports_returning:
        return
    # The order of the locks is the same as in `allocate()`.
    first = list_locked_keys(owners)
    for keys in (first, {key for owner in owners if owner for key in owner.equivalent_keys()} - first):
        _upsert(tx, dict.fromkeys(keys, 0))


def list_locked_keys(owners: Iterable[SequenceOwner | None]) -> set[CounterKey]:
    """Return the counters that `allocate()` locks for these owners."""
    return {key for owner in owners if owner for key in (owner.key, *owner.equivalent_keys()[:1])}


def build_counter_lock(keys: Collection[CounterKey]) -> Fragment:
    """Return a statement for PostgreSQL that creates and locks counters in the order of `allocate()`."""
    columns = zip(*sorted(keys), strict=True)
    return Fragment(_LOCK_COUNTERS, [format_array_literal("text", column) for column in columns])


def raise_counters(tx: Tx, minimums: Mapping[CounterKey, int]) -> None:
    """Raise each counter to its minimum. A counter that is already higher keeps its value."""
    stored = _increment(tx, dict.fromkeys(minimums, 0))
    _increment(tx, {key: number - stored[key] for key, number in minimums.items() if stored[key] < number})


def advance_counters(outbox_alias: str, margin: int) -> int:
    """Add a margin to the floor and to every counter of an outbox, and return the number of counters."""
    counters = OwnerSequence.objects.using(outbox_alias)
    tenant_id, kind, owner_id = FLOOR_KEY
    with transaction.atomic(using=outbox_alias):
        counters.get_or_create(tenant_id=tenant_id, kind=kind, owner_id=owner_id, defaults={"last": 0})
        return counters.update(last=F("last") + margin) - 1


def _increment(tx: Tx, amounts: Mapping[CounterKey, int]) -> dict[CounterKey, int]:
    """Add to the counters, and return their new values and the floor.

    Locking them in key order prevents deadlocks.
    """
    return _upsert(tx, amounts) if tx.dialect.supports_returning else _increment_and_read(tx, amounts)


def _upsert(tx: Tx, amounts: Mapping[CounterKey, int]) -> dict[CounterKey, int]:
    """Add to the counters, and return their new values if the database supports RETURNING."""
    values: dict[CounterKey, int] = {}
    for keys in _sorted_chunks(amounts):
        rows = Fragment.repeat("(%s, %s, %s, %s)", [(*key, amounts[key]) for key in keys])
        if tx.dialect.supports_returning:
            for tenant_id, kind, owner_id, last, floor in tx.query(_INCREMENT_COUNTERS, {"rows": rows}):
                values[FLOOR_KEY] = floor
                values[tenant_id, kind, owner_id] = last
        else:
            tx.execute(_INCREMENT_MYSQL_COUNTERS, {"rows": rows})
    return values


def _increment_and_read(tx: Tx, amounts: Mapping[CounterKey, int]) -> dict[CounterKey, int]:
    if not amounts:
        return {}
    _upsert(tx, amounts)
    values = read_counters(tx, {*amounts, FLOOR_KEY})
    # Under REPEATABLE READ, a plain read returns the current value only for rows that this transaction has
    # changed. The others are read individually, because a locking read of several rows can scan the table.
    for key, amount in amounts.items():
        if not amount:
            values |= _fetch(
                tx, f"{_READ_MYSQL_COUNTERS} {tx.dialect.row_lock_sql}", keys=Fragment(_HAS_KEY, key)
            )
    return values


def _read(tx: Tx, wanted: Collection[CounterKey]) -> dict[CounterKey, int]:
    if not tx.dialect.supports_returning:
        # Create the missing counters. A locking read of a missing row would lock a gap, and cause deadlocks.
        return _increment_and_read(tx, dict.fromkeys(wanted, 0))
    return read_counters(tx, wanted)


def read_counters(tx: Tx, wanted: Collection[CounterKey]) -> dict[CounterKey, int]:
    """Return the values of the counters that exist, without waiting for the transactions that hold them."""
    values: dict[CounterKey, int] = {}
    if tx.dialect.supports_returning:
        for keys in _sorted_chunks(wanted):
            values |= _fetch(tx, _READ_COUNTERS, keys=tx.dialect.values_table(_KEY_TYPES, keys))
    else:
        for keys in _sorted_chunks(wanted, _KEYS_PER_CONDITION):
            values |= _fetch(tx, _READ_MYSQL_COUNTERS, keys=Fragment.repeat(_HAS_KEY, keys, " OR "))
    return values


def _fetch(tx: Tx, query: str, **params: Fragment) -> dict[CounterKey, int]:
    return {(tenant_id, kind, owner_id): last for tenant_id, kind, owner_id, last in tx.query(query, params)}


def _sorted_chunks(
    keys: Collection[CounterKey], size: int = _ROWS_PER_STATEMENT
) -> Iterator[list[CounterKey]]:
    ordered = sorted(keys)
    for start in range(0, len(ordered), size):
        yield ordered[start : start + size]
