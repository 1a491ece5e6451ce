"""Emit the events of connected rows that were written without the ORM."""

from typing import Any

from django.db import router, transaction
from django.db.models import QuerySet

from ..exceptions import ConfigurationError
from . import changes, locks
from .bindings import CREATED, UPDATED, get_bindings, select_bindings
from .instances import lock_rows
from .internals.models import get_chosen_database
from .recording import Change


def emit_model_events(queryset: QuerySet[Any], action: str = UPDATED) -> None:
    """Emit a connected model's event for each row of `queryset`, with the stored values.

    Call this after raw SQL has written them, in the same transaction.

    Args:
        action: "created" or "updated".

    Raises:
        ConfigurationError: The model is not connected to an event for `action`.
    """
    if action not in (CREATED, UPDATED):
        raise ConfigurationError(f'action must be "{CREATED}" or "{UPDATED}". delete() emits its own events.')
    if not isinstance(queryset, QuerySet):
        raise ConfigurationError("Pass a queryset, such as Order.objects.filter(pk__in=ids).")
    model = queryset.model
    bindings = select_bindings(
        (binding, action) for binding in get_bindings(model) if action in binding.events
    )
    if not bindings:
        raise ConfigurationError(f'{model.__name__} is not connected to an event for "{action}".')
    using = get_chosen_database(queryset) or router.db_for_write(model)
    with transaction.atomic(using=using):
        for binding, _ in bindings:
            pks = sorted(set(queryset.using(using).values_list(binding.model._meta.pk.attname, flat=True)))
            if not locks.has_own_lock(binding, using):
                lock_rows(binding.model, pks, using)
            for pk in pks:
                changes.enqueue(Change(binding, pk, action, is_explicit=True), using)
