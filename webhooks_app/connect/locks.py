"""The statements with which PostgreSQL's transactions take the app's own locks. `turns` decides when.

A lock is a row of `RowLock`. Unlike advisory locks, any number of them fits into a transaction, and the
project has none with the same key.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any, Final

from django.core.exceptions import EmptyResultSet
from django.db import connections
from django.db.models import Model, QuerySet, TextField
from django.db.models.functions import Cast

from ..conf import current
from ..db.dialect import Fragment
from ..db.dialect.postgresql import format_array_literal
from ..db.drivers import fetch_last_row
from ..db.schemas import activate_tenant, get_active_tenant
from ..pipeline.emitting.sequences import base_model
from .bindings import UPDATED, Binding, ConnectedRow, rank_bindings, registry
from .history import TransactionHistory, is_in_transaction
from .internals.models import compile_queryset

# A deferred check can wait for the project's locks, so it must not be left for the commit.
CHECK_KEYS: Final = Fragment("SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED")
# A project can choose a stricter level for one transaction, or in the server's settings.
_IS_READ_COMMITTED: Final = "current_setting('transaction_isolation') = 'read committed'"
_LOCK_ROWS: Final = f"""
    INSERT INTO webhooks_app_rowlock AS l (key, transaction_id)
    SELECT unnest(%s::bigint[]), txid_current()
    WHERE {_IS_READ_COMMITTED}
    ON CONFLICT (key) DO UPDATE
    SET transaction_id = l.transaction_id
    WHERE false
"""
_LOCK_SHARED_ROWS: Final = """
    INSERT INTO webhooks_app_rowlock (key, transaction_id)
    SELECT unnest(%s::bigint[]), 0
    ON CONFLICT (key) DO NOTHING;
    SELECT count(
        CASE WHEN is_exclusive
        THEN (SELECT 1 FROM webhooks_app_rowlock l WHERE l.key = wanted.key FOR NO KEY UPDATE)
        ELSE (SELECT 1 FROM webhooks_app_rowlock l WHERE l.key = wanted.key FOR SHARE)
        END
    )
    FROM unnest(%s::bigint[], %s::boolean[]) AS wanted (key, is_exclusive)
"""
# The query that follows these clauses still sees the previous holders.
_CLAIM: Final = f"""
    WITH claimed AS (
        UPDATE webhooks_app_rowlock
        SET transaction_id = txid_current()
        WHERE key = ANY(%s::bigint[]) AND transaction_id <> txid_current() AND {_IS_READ_COMMITTED}
    ), removed AS (
        DELETE FROM webhooks_app_rowlock
        WHERE key = ANY(%s::bigint[]) AND {_IS_READ_COMMITTED}
    )
"""
# Whether another transaction has written a row since a moment. A restored row can have a future ID.
IS_CONCURRENT: Final = """
    transaction_id NOT IN (0, txid_current())
    AND transaction_id < txid_snapshot_xmax(txid_current_snapshot())
    AND NOT txid_visible_in_snapshot(transaction_id, %s::txid_snapshot)
"""
_FIND_CONTENDED: Final = (
    f"SELECT key FROM webhooks_app_rowlock WHERE key = ANY(%s::bigint[]) AND {IS_CONCURRENT}"
)
_READ_STATUS: Final = f"VALUES (({_IS_READ_COMMITTED})::text), (txid_current_snapshot()::text)"
# `INSERT` has no `NOWAIT`.
_LIMIT_WAITS: Final = """
    SELECT set_config('webhooks_app.lock_timeout', current_setting('lock_timeout'), true);
    SELECT set_config(
        'lock_timeout',
        ceil(extract(epoch FROM current_setting('deadlock_timeout')::interval) * 1000 * %s)::int::text,
        true
    )
"""
_RESTORE_WAITS: Final = (
    "SELECT set_config('lock_timeout', current_setting('webhooks_app.lock_timeout'), true)"
)
_SELECT_ROW: Final = """
    webhooks_app_row.*
    FROM (SELECT) AS one
    LEFT JOIN (SELECT true, stored.* FROM ({}) AS stored) AS webhooks_app_row ON true
"""

_moments: TransactionHistory[str] = TransactionHistory()


@dataclass(slots=True)
class Read:
    """A query with one column, and the tenant that django-tenants must activate. `run()` sets `values`."""

    query: Fragment
    active_tenant: Any
    values: Sequence[Any] = ()


def takes_turns(using: str) -> bool:
    """Return False if a database needs row locks instead, because waiting does not renew its snapshot."""
    connection: Any = connections[using]
    if connection.vendor != "postgresql" or using not in current().OUTBOX_DATABASES:
        return False
    if "isolation_level" not in connection.settings_dict["OPTIONS"]:
        return True
    connection.ensure_connection()
    return connection.isolation_level.name in ("READ_COMMITTED", "READ_UNCOMMITTED")


def has_own_lock(binding: Binding, using: str) -> bool:
    """Return whether a row's events need a lock of the app, because they can change without a write to it."""
    if not takes_turns(using):
        return False
    base = base_model(binding.model)
    return any(
        other.watches and other.reacts_to(UPDATED) and base_model(other.model) is base
        for other in registry.values()
    )


def prepare_read(binding: Binding, using: str) -> bool:
    """Call this before reading a row's earlier state. Return whether that read must lock the row."""
    if not has_own_lock(binding, using):
        return True
    note_moment(using)
    return False


def note_moment(using: str, moment: str | None = None) -> None:
    """Remember which transactions have committed, before the first read that takes no lock."""
    if is_in_transaction(using) and get_moment(using) is None:
        query = "SELECT txid_current_snapshot()::text AS webhooks_app_moment"
        _moments.add(using, None, moment or fetch_last_row(connections[using], query)[0])


def get_moment(using: str) -> str | None:
    """Return the PostgreSQL snapshot that `note_moment()` has kept, if it has been called."""
    return next(_moments.newest_first(using, None), None)


def sort_rows(rows: Collection[ConnectedRow]) -> list[ConnectedRow]:
    """Return rows in the order of their locks, which all the classes of an inherited model share."""
    if len(rows) < 2:
        return list(rows)
    tables = list(dict.fromkeys(base_model(binding.model) for binding in rank_bindings()))
    ranks = {binding: tables.index(base_model(binding.model)) for binding in registry.values()}
    return sorted(
        rows,
        key=lambda row: (
            ranks[row.binding],
            row.schema or "",
            row.pk if isinstance(row.pk, int) else 0,
            str(row.pk),
        ),
    )


def build_row_key(row: ConnectedRow) -> int:
    """Return the lock of a connected row."""
    return _hash("connected", base_model(row.binding.model), row.schema, str(row.pk))


def build_shared_key(model: type[Model], schema: str | None, pk_text: str) -> int:
    """Return the lock of a shared row. A row that is also connected has two locks."""
    return _hash("shared", base_model(model), schema, pk_text)


def _hash(kind: str, model: type[Model], schema: str | None, pk_text: str) -> int:
    name = "\0".join([kind, schema or "", model._meta.db_table, pk_text])
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), signed=True)


def lock_rows(keys: Sequence[int]) -> Fragment:
    """Return a statement that takes the locks of connected rows, in this order."""
    return Fragment(_LOCK_ROWS, [_format_keys(keys)])


def lock_shared_rows(is_exclusive: Mapping[int, bool]) -> Fragment:
    """Return statements that take the locks of shared rows, in the order of their keys."""
    keys = sorted(is_exclusive)
    array = _format_keys(keys)
    modes = format_array_literal("boolean", [is_exclusive[key] for key in keys])
    return Fragment(_LOCK_SHARED_ROWS, [array, array, modes])


def limit_waits(statements: Sequence[Fragment], share: float) -> list[Fragment]:
    """Make statements fail once they have waited for this share of PostgreSQL's `deadlock_timeout`."""
    return [Fragment(_LIMIT_WAITS, [share]), *statements, Fragment(_RESTORE_WAITS)]


def read(query: Fragment, using: str) -> Read:
    """Return a read for the active tenant."""
    return Read(query, get_active_tenant(using))


def read_status(using: str) -> Read:
    """Return a read of whether the level is READ COMMITTED, and of the current moment."""
    return read(Fragment(_READ_STATUS), using)


def read_contended(keys: Collection[int], moment: str, using: str) -> Read:
    """Return a read of the locks that another transaction has held exclusively since `moment`."""
    return read(Fragment(_FIND_CONTENDED, [_format_keys(keys), moment]), using)


def read_keys(rows: QuerySet[Any], prefix: str, model: type[Model], using: str) -> Read:
    """Return a read of the keys, as text, of the rows of `model` that `prefix` leads to from `rows`."""
    key = Cast(f"{prefix}{model._meta.pk_fields[0].name}", TextField())
    try:
        statement = compile_queryset(rows.order_by().values_list(key).distinct(), using)
    except EmptyResultSet:
        return read(Fragment("SELECT '' WHERE false"), using)
    return read(Fragment(statement.sql, statement.parameters), using)


def run(
    using: str,
    statements: Sequence[Fragment],
    reads: Sequence[Read] = (),
    *,
    claimed: Collection[int] = (),
    removed: Collection[int] = (),
    row_query: Fragment | None = None,
) -> Sequence[Any] | None:
    """Run statements, and then the reads. This takes one round trip for each of their tenants.

    Args:
        claimed: The exclusive locks that get the ID of this transaction, after the reads have seen them.
        removed: Those of them that are deleted instead, because their rows are. They stay locked.
        row_query: A query of the active tenant for at most one row, which is returned.
    """
    pending = [Fragment(f"{sql};", params) for sql, params in statements]
    if claimed:
        pending.append(Fragment(_CLAIM, [_format_keys({*claimed} - {*removed}), _format_keys(removed)]))
    own_tenant = get_active_tenant(using)
    others = {
        id(read.active_tenant): read.active_tenant for read in reads if read.active_tenant is not own_tenant
    }
    row = _select(using, pending, [read for read in reads if read.active_tenant is own_tenant], row_query)
    for tenant in others.values():
        with activate_tenant(tenant, using):
            _select(using, [], [read for read in reads if read.active_tenant is tenant], None)
    return row


def _select(
    using: str, head: list[Fragment], reads: list[Read], row_query: Fragment | None
) -> Sequence[Any] | None:
    connection: Any = connections[using]
    row_sql, row_params = row_query or Fragment("SELECT WHERE false")
    parts = [
        *head,
        Fragment("SELECT"),
        *(Fragment(f"ARRAY({read.query.sql}),", read.query.params) for read in reads),
        Fragment(_SELECT_ROW.format(row_sql), row_params),
    ]
    params = [param for part in parts for param in part.params]
    result = fetch_last_row(
        connection, connection.ops.compose_sql(" ".join(part.sql for part in parts), params)
    )
    for read, values in zip(reads, result, strict=False):
        read.values = values
    is_found, *row = result[len(reads) :]
    return row if is_found else None


def _format_keys(keys: Collection[int]) -> str:
    return format_array_literal("bigint", keys)
