"""Erase the stored data of a person, in the transaction that deletes the person's rows."""

import json
from collections.abc import Mapping, Sequence, Set
from types import EllipsisType
from typing import Any, Final
from uuid import UUID

from django.apps import apps
from django.db import connections, router, transaction
from django.db.models import Model, QuerySet
from django.db.models.manager import BaseManager
from django.utils import timezone

from .actions.access.actor import Actor
from .actions.python_caller import SYSTEM_ACTOR, Reference, resolve_id_argument
from .actions.retention.erase import check_request, check_tenant, describe_job, set_cutoff
from .actions.retention.erase_progress import AT_COMMIT
from .conf import current
from .connect.collectors import get_deleted_pk
from .db.schemas import get_active_schema
from .events import EventRef, Owner, get_outbox_alias, write_waiting_events
from .exceptions import InvalidRequest
from .pipeline import publisher
from .pipeline.emitting.broadcasts import BROADCAST_TYPE
from .pipeline.emitting.emit import Draft, append_to_outbox
from .pipeline.emitting.erasures import ERASURE_KEY, store_erasure
from .pipeline.emitting.sequences import list_equivalent_models

__all__ = ["erase_events"]

type EventId = str | int | UUID

_ARGUMENTS_BY_CRITERION: Final = {
    "owners": "owner",
    "event_ids": "event_id",
    "tenant_id": "tenant",
    "identity_id": "identity",
}


def erase_events(
    *,
    owner: Owner | Sequence[Owner] | Set[Owner] | EllipsisType = ...,
    event_id: EventId | Sequence[EventId] | Set[EventId] | EllipsisType = ...,
    tenant: Reference | EllipsisType = ...,
    identity: Reference | EllipsisType = ...,
    subject: Reference | EllipsisType = ...,
    channel: Reference | EllipsisType = ...,
    all_tenants: bool = False,
    using: str | None = None,
    actor: Actor = SYSTEM_ACTOR,
) -> str | None:
    """Erase the payloads of the events that match all the arguments, if the current transaction commits.

    A worker runs the erasure. It covers the events that exist at the commit, including those that the
    transaction emits after this call. Pass the values that you passed to `emit()`. None is an error.

    Args:
        owner: A model instance, a pair `(kind, id)`, or a list of those. Their rows can have been deleted.
        event_id: An event's ID, or a list of IDs.
        tenant: This is required, unless another argument consists of model instances or generated event IDs.
        all_tenants: Whether to erase the matching events of all tenants instead, and those without a tenant.
        using: The database whose transaction decides. By default, it is the database of `emit()`, unless
            only another one is in a transaction.

    Returns:
        The ID of the job, or None if a list is empty, so that there is nothing to erase.

    Raises:
        InvalidRequest: No argument selects events, one is invalid, or `tenant` is missing.
        PermissionDenied: The actor lacks `events:erase`, or the tenant is outside its scope.
    """
    references = {"tenant_id": tenant, "identity_id": identity, "subject": subject, "channel": channel}
    arguments: dict[str, Any] = {
        name: _resolve_id(_ARGUMENTS_BY_CRITERION.get(name, name), value)
        for name, value in references.items()
        if value is not ...
    }
    names_rows = any(_is_unique_row(value) for value in references.values())
    if owner is not ...:
        owners = [owner] if _is_pair(owner) else _to_list("owner", owner)
        arguments["owners"] = sorted({pair for item in owners for pair in _resolve_owner(item)})
        names_rows |= all(map(_is_unique_row, owners))
    if event_id is not ...:
        arguments["event_ids"] = [_resolve_event_id(item) for item in _to_list("event_id", event_id)]
    if tenant is ... and not all_tenants and any(map(get_active_schema, connections)):
        raise InvalidRequest([("tenant", "is required in a tenant's schema, because others reuse its IDs")])
    if [] in arguments.values():
        return None
    try:
        criteria = check_request(actor, arguments)
        check_tenant(criteria, all_tenants=all_tenants, names_rows=names_rows)
    except InvalidRequest as error:
        errors = [(_ARGUMENTS_BY_CRITERION.get(name, name), message) for name, message in error.errors]
        raise InvalidRequest(errors) from None
    description = describe_job(actor, criteria, {"before": AT_COMMIT})
    _start_on_commit(using or _find_transaction(), description)
    return str(description["job"]["public_id"])


def _to_list(argument: str, value: object) -> list[object]:
    if isinstance(value, QuerySet | BaseManager):
        message = "must not be a queryset, which is empty after a deletion; read it with list() before that"
        raise InvalidRequest([(argument, message)])
    return list(value) if isinstance(value, list | tuple | Set) else [value]


def _is_pair(value: object) -> bool:
    return isinstance(value, tuple) and len(value) == 2 and isinstance(value[0], str)


def _is_unique_row(value: object) -> bool:
    """With a database for each customer, several rows can have the same primary key."""
    if not isinstance(value, Model):
        return False
    aliases = current().OUTBOX_DATABASES
    return sum(router.allow_migrate_model(alias, value._meta.model) for alias in aliases) < 2


def _resolve_owner(value: Any) -> list[tuple[str, str]]:
    """Return the owner's kinds, with its ID. The kind of an instance is its model's label."""
    if _is_pair(value):
        return [(_resolve_id("owner", value[0]), _resolve_id("owner", value[1]))]
    if not isinstance(value, Model):
        raise InvalidRequest([("owner", "must be a model instance, a pair (kind, id) or a list of those")])
    try:
        kinds = {apps.get_model(value._meta.label)._meta.label_lower}
    except LookupError:  # A migration can use a model that the project has since removed.
        kinds = {str(model._meta.model_name) for model in list_equivalent_models(value._meta.model)}
    return [(kind, _resolve_id("owner", value)) for kind in kinds]


def _resolve_event_id(value: object) -> str:
    if isinstance(value, Model | EventRef):
        raise InvalidRequest([("event_id", "must be the ID of an event, such as emit(...).id")])
    return _resolve_id("event_id", value)


def _resolve_id(argument: str, value: object) -> str:
    if isinstance(value, Model):
        value = get_deleted_pk(value) if value.pk is None else value.pk
        if value is None:
            message = "has no primary key; if you delete the instance, call erase_events() before that"
            raise InvalidRequest([(argument, message)])
        return str(value)
    text = resolve_id_argument(argument, value)
    if text is None:
        raise InvalidRequest([(argument, "must not be None; omit the argument to match every value")])
    return text


def _find_transaction() -> str:
    """Return the database whose rollback must prevent the erasure."""
    emitting_alias = get_outbox_alias(None)
    aliases = [emitting_alias, *current().OUTBOX_DATABASES, *connections]
    return next((alias for alias in aliases if connections[alias].in_atomic_block), emitting_alias)


def _start_on_commit(alias: str, description: Mapping[str, Any]) -> None:
    """Store the request in the transaction if its database can, so that a crash cannot lose it."""
    settings = current()
    is_stored = alias == settings.DATABASE or alias in settings.OUTBOX_DATABASES
    write_waiting_events(alias)  # Without an outbox, their callbacks must precede this one.
    if alias == settings.DATABASE:
        store_erasure(description)
    elif is_stored:
        with transaction.atomic(using=alias):
            append_to_outbox(alias, [_build_entry(description)], settings)
            publisher.wake_for_events_on_commit(alias)

    def start() -> None:
        set_cutoff(store_erasure(description))

    transaction.on_commit(start, using=alias, robust=is_stored)


def _build_entry(description: Mapping[str, Any]) -> Draft:
    return Draft(
        type=BROADCAST_TYPE,
        data={},
        tenant_id=None,
        identity_id=None,
        owner=None,
        subject=None,
        event_id=description["job"]["public_id"],
        row_key=ERASURE_KEY,
        occurred_at=timezone.now(),
        expires_at=None,
        environment="live",
        attributes=json.dumps(description),
    )
