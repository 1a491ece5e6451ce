"""Select and serialize the existing rows of a connected model, for `actions.jobs.backfill`.

A backfill takes no lock. Instead, its events are dated before every change that their data lacks, so a
receiver that applies the later event never prefers them to such a change.
"""

import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from typing import Any, Final

from django.core.exceptions import FieldDoesNotExist, ValidationError
from django.db import Error, connections, router, transaction
from django.db.models import Exists, F, Model, OuterRef, QuerySet
from django.utils import timezone

from ..conf import current
from ..core.counts import LowerBound
from ..db.broken_transactions import is_broken
from ..db.drivers import execute_directly
from ..db.routers import read_from
from ..db.transactions import StatementTimeout, is_transient_error, statement_timeout
from ..exceptions import ConfigurationError
from ..pipeline.emitting.backfills import Audience, ReadRows, RowEvent, RowKey
from ..pipeline.emitting.emit import build_attributes, serialize
from ..pipeline.emitting.sequences import with_subclasses
from ..pipeline.emitting.validation import clean_tenant
from ..runtime.ids import new_id
from .bindings import CREATED, UPDATED, Binding, registry
from .contexts import capture_variables, run_with_variables
from .counters import list_joins
from .instances import build_key_filters, load_row, read_ahead, set_loaded_rows_aside
from .recipients import ignores_row, keep_recipients, list_ambient_arguments, read_without_row
from .snapshots import FATAL_ERRORS, read_stored_rows, serialize_stored_row, suppress_serializer_errors

type RowSelector = Callable[[str], QuerySet[Any] | AbstractContextManager[QuerySet[Any]]]

# How far the clocks of the project's servers can differ.
CLOCK_MARGIN: Final = timedelta(minutes=1)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
# A batch ends after the row that exceeds one of these.
MAX_BATCH_SECONDS: Final = 2.0
MAX_BATCH_BYTES: Final = 4 * 1024**2
# The start of another role's transaction can be hidden. Autovacuum has no role.
_FIND_OLDEST_WRITER: Final = """
    SELECT min(COALESCE(xact_start, 'epoch'))
    FROM pg_stat_activity
    WHERE datname = current_database() AND backend_xid IS NOT NULL AND usesysid IS NOT NULL
"""


class ModelSource:
    """The `Source` of a connected model. Without `select`, the path of `tenant` selects the rows."""

    def __init__(
        self,
        model: type[Model],
        events: Mapping[str, str],
        arguments: Mapping[str, Any],
        select: RowSelector | None,
        *,
        has_condition: bool,
    ) -> None:
        self.label = model._meta.label
        self.event_type = events.get(CREATED) or events.get(UPDATED) or ""
        self.live_types = list(events.values())
        self._model = model
        self._select = select
        self._columns = {name: _find_column(model, arguments.get(name)) for name in ("tenant", "environment")}
        if not self.event_type:
            raise ConfigurationError(f'A backfill of {model.__name__} needs a "created" or "updated" event.')
        if select is not None and "tenant" not in arguments:
            raise ConfigurationError(f"{model.__name__} has no tenant, so its backfill can only be True.")
        if select is None and "tenant" in arguments and self._columns["tenant"] is None:
            raise ConfigurationError(
                f"The tenant of {model.__name__} is not a path to a column, so backfill must be a function "
                "that takes a tenant's ID and returns a queryset of its rows."
            )
        if callable(environment := arguments.get("environment")) and ignores_row(environment):
            raise ConfigurationError(
                "A backfill cannot tell live rows from test rows, because the environment of "
                f"{model.__name__} does not come from the row."
            )
        if select is None and not has_condition and _hides_rows(model):
            raise ConfigurationError(
                f"The default manager of {model.__name__} hides rows, which may have been deleted. Pass a "
                "condition that says which rows receivers have, or a function as backfill."
            )

    @cached_property
    def _binding(self) -> Binding:
        """The binding, without the options that compare states or look for subscribers."""
        return replace(registry[self._model], only_if_changed=False, skip_unsubscribed=False)

    def serves(self, audience: Audience) -> bool:
        """Return whether the audience's rows can be selected, and can exist."""
        if audience.environment != "live" and "environment" not in self._binding.getters:
            return False
        return self._select is None if audience.tenant_id is None else self._binding.has_tenant

    def count(self, audience: Audience, limit: int, seconds: float) -> int:
        """Count the rows, even those that fail the condition. At either limit, return a `LowerBound`."""
        try:
            with self._open(audience) as rows, statement_timeout(rows.db, seconds):
                count = rows.order_by().values("pk")[: limit + 1].count()
        except StatementTimeout:
            return LowerBound(0)
        return LowerBound(limit) if count > limit else count

    def list_keys(self, audience: Audience, after: RowKey | None, limit: int) -> list[RowKey]:
        """Return the next keys, in order. A join in the project's queryset can repeat a key."""
        names = [key.attname for key in self._model._meta.pk_fields]
        # PostgreSQL has no index with this order, so it cannot scan other tenants' rows by primary key.
        order = [F(name).asc(nulls_first=True if audience.tenant_id else None) for name in names]
        with self._open(audience) as rows:
            following = rows.filter(pk__gt=self._parse_key(after)) if after else rows
            keys = following.order_by(*order).values_list(*names)[:limit]
            return [tuple(map(_format_value, key)) for key in keys]

    def read(self, audience: Audience, keys: Sequence[RowKey]) -> ReadRows:
        """Serialize at least the first of these rows, and as many more as fit into a batch."""
        result = ReadRows()
        with self._open(audience) as rows:
            using = rows.db
            read_rows = partial(self._read_rows, rows, audience, list(map(self._parse_key, keys)), result)
            occurred_at = _EPOCH if "occurred_at" in self._binding.getters else _find_safe_time(using)
            try:
                with _open_snapshot(using), set_loaded_rows_aside(using):
                    variables = {**capture_variables(), **self._keep_tenant(audience)}
                    run_with_variables(variables, partial(read_rows, occurred_at=occurred_at))
            except Error as error:
                # A serializer's failed query ends the transaction, and therefore the batch.
                if error not in result.errors.values() or is_transient_error(using, error):
                    raise
        return result

    @contextmanager
    def _open(self, audience: Audience) -> Iterator[QuerySet[Any]]:
        """Yield the audience's rows. They are not read from a replica, which can lack recent changes."""
        using = router.db_for_write(self._model)
        with read_from(using), ExitStack() as stack:
            if self._select is None or audience.tenant_id is None:
                rows = self._filter(self._binding.select_rows(using), "tenant", audience.tenant_id)
            elif isinstance(selected := self._select(audience.tenant_id), AbstractContextManager):
                rows = stack.enter_context(selected)
            else:
                rows = selected
            if not _can_filter(rows, self._model):
                raise ConfigurationError(
                    f"The backfill function of {self.label} must return a queryset of that model, without a "
                    "slice or a union."
                )
            for child in self._list_excluded_children():
                same_row = {key.attname: OuterRef(key.attname) for key in self._model._meta.pk_fields}
                rows = rows.exclude(Exists(QuerySet(child).filter(**same_row)))
            yield self._filter(rows, "environment", audience.environment).using(rows.db)

    def _list_excluded_children(self) -> list[type[Model]]:
        """Return the child models whose rows do not emit this event, or emit it by their own rules."""
        return [
            child
            for child in with_subclasses(self._model)
            if not child._meta.proxy
            and child is not self._model
            and (
                not self._binding.include_children
                or (child in registry and self.event_type in registry[child].events.values())
            )
        ]

    def _filter(self, rows: QuerySet[Any], argument: str, text: str | None) -> QuerySet[Any]:
        """Select the rows whose argument is spelled exactly as `text`, if it is a column."""
        if text is None or (column := self._columns[argument]) is None:
            return rows
        lookup, field = column
        with suppress(ValidationError):
            if clean_tenant(value := field.to_python(text)) == text:
                return rows.filter(**{lookup: value})
        return rows.none()

    def _parse_key(self, key: RowKey) -> Any:
        fields = self._model._meta.pk_fields
        values = tuple(_parse_value(field, text) for field, text in zip(fields, key, strict=True))
        return values if self._model._meta.is_composite_pk else values[0]

    def _keep_tenant(self, audience: Audience) -> Mapping[Any, Any]:
        """Supply the tenant if its function reads a request's state, which a worker lacks."""
        if "tenant" not in list_ambient_arguments(self._binding):
            return {}
        with suppress_serializer_errors():
            if read_without_row(self._binding, "tenant") != {"tenant": None}:
                return {}
        return keep_recipients(self._binding, {"tenant": audience.tenant_id})

    def _read_rows(
        self,
        rows: QuerySet[Any],
        audience: Audience,
        pks: list[Any],
        result: ReadRows,
        *,
        occurred_at: datetime,
    ) -> None:
        model, using = self._model, rows.db
        filters = build_key_filters(model, pks, using)
        selected = {pk for keys in filters for pk in rows.filter(keys).values_list("pk", flat=True)}

        def serialize_if_selected(pk: Any) -> RowEvent | None:
            return self._serialize(pk, using, audience, occurred_at) if pk in selected else None

        with read_ahead(model, selected, using, joins=list_joins(registry[model])):
            try:
                with read_stored_rows(using):
                    _fill_batch(result, pks, serialize_if_selected, connections[using])
            except Error as error:
                result.errors[str(pks[result.count - 1])] = error
                raise

    def _serialize(self, pk: Any, using: str, audience: Audience, occurred_at: datetime) -> RowEvent | None:
        if (row := load_row(self._model, pk, using)) is None:
            return None
        if (draft := serialize_stored_row(self._binding, row, using, self.event_type)) is None:
            return None
        if audience.tenant_id not in (None, draft.tenant_id):
            raise ConfigurationError(
                f"The backfill selected the row for the tenant {audience.tenant_id!r}, but its tenant is "
                f"{draft.tenant_id!r}."
            )
        draft.original_time = occurred_at
        event_id = new_id("evt")
        event = RowEvent(event_id, draft, serialize(event_id, draft, current()), build_attributes(draft))
        draft.data = None  # It can refer to the row, and to all that its serializer has loaded.
        return event


def _fill_batch(
    result: ReadRows, pks: list[Any], serialize_row: Callable[[Any], RowEvent | None], connection: Any
) -> None:
    """Add rows until the batch is full, or one of them breaks the transaction. That row is left out."""
    deadline = time.monotonic() + MAX_BATCH_SECONDS
    size = 0
    for pk in pks:
        result.count += 1
        event = None
        try:
            event = serialize_row(pk)
        except FATAL_ERRORS:
            raise
        except Exception as error:  # One row must not stop the others.
            result.errors[str(pk)] = error
        if is_broken(connection):
            return
        if event:
            result.events.append(event)
            size += sum(map(len, event.parts))
        if size > MAX_BATCH_BYTES or time.monotonic() > deadline:
            return


def _hides_rows(model: type[Model]) -> bool:
    """Return whether the default manager has a filter that the connected rows lack."""
    with suppress_serializer_errors():  # A manager can require a request's scope.
        return not model._meta.proxy and bool(model._default_manager.all().query.has_filters())
    return True


def _can_filter(rows: object, model: type[Model]) -> bool:
    if not (isinstance(rows, QuerySet) and issubclass(rows.model, model)):
        return False
    return not (rows.query.is_sliced or rows.query.combinator)


def _format_value(value: object) -> str:
    """Return the text from which a field's `to_python()` restores a value."""
    return b64encode(value).decode() if isinstance(value, bytes | memoryview) else str(value)


def _parse_value(field: Any, text: str) -> Any:
    value = field.to_python(text)
    return bytes(value) if isinstance(value, memoryview) else value


def _find_column(model: Any, path: object) -> tuple[str, Any] | None:
    """Return the lookup and the field that give the value of an attribute path, if there are any."""
    if not isinstance(path, str):
        return None
    names = path.split(".")
    for name in names:
        try:
            field = model and (model._meta.pk if name == "pk" else model._meta.get_field(name))
        except FieldDoesNotExist:
            return None
        if field is None or field.many_to_many or field.one_to_many:
            return None
        model = field.related_model if name == field.name else None
    if model is not None:  # An instance stands for its primary key.
        return "__".join([*names, "pk"]), model._meta.pk
    return ("__".join(names), field) if field.concrete else None


def _find_safe_time(using: str) -> datetime:
    """Return a time that precedes the events of all transactions which have not committed yet."""
    times = [timezone.now()]
    if connections[using].vendor == "postgresql":
        with connections[using].cursor() as cursor:
            cursor.execute(_FIND_OLDEST_WRITER)
            times += filter(None, cursor.fetchone())
    return max(_EPOCH, min(times) - CLOCK_MARGIN)


@contextmanager
def _open_snapshot(using: str) -> Iterator[None]:
    """Read all tables as of one moment, so that a row that moves cannot show its next tenant's data."""
    connection = connections[using]
    can_choose_level = connection.vendor != "sqlite" and connection.get_autocommit()
    with transaction.atomic(using=using):
        if can_choose_level:
            execute_directly(connection, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        yield
