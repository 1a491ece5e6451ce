"""The actor and the argument handling that the functions of the Python API share.

An actor is the caller of an operation, with a scope and permissions. See `access/actor.py`.
"""

from collections.abc import Iterator, Mapping, Set
from contextlib import contextmanager
from enum import Enum
from typing import Any, Final
from uuid import UUID

from django.db.models import Model, QuerySet
from django.utils.functional import Promise

from ..core.filters.conditions import MAX_DEPTH
from ..core.ids import stringify_id
from ..core.json.strict_json import UnserializableValue
from ..exceptions import InvalidEvent, InvalidRequest
from ..pipeline.emitting.emit import to_json_value
from ..pipeline.emitting.validation import describe_ambiguous_reference, resolve_channels
from .access.actor import operator

type Reference = str | int | UUID | Model

# The project's own code has every permission. The audit log shows it as "system python".
SYSTEM_ACTOR: Final = operator("system", "python")


def resolve_id_argument(argument: str, value: object) -> str | None:
    """Return the ID for a tenant, partner or identity argument, which can be an ID or a model instance."""
    if problem := describe_ambiguous_reference(value):
        raise InvalidRequest([(argument, problem)])
    if isinstance(value, Model):
        if value.pk is None or value._state.adding:
            raise InvalidRequest([(argument, "is an unsaved model instance; save it first")])
        return str(value.pk)
    text = stringify_id(value)
    if text is None or isinstance(text, str):
        return text
    raise InvalidRequest([(argument, "must be a string, an integer, a UUID or a saved model instance")])


def owner_id(argument: str, value: object) -> str | None:
    """Return the ID for a `tenant` or `partner` argument, or None if the argument was omitted (`...`).

    An explicit None is rejected. Otherwise `tenant=user.org` would give a user without an organization access
    to other tenants' data.
    """
    if value is None:
        message = (
            f"must not be None; pass a {argument}, or omit the argument if you do not mean to select one"
        )
        raise InvalidRequest([(argument, message)])
    return None if value is ... else resolve_id_argument(argument, value)


def to_plain_value(value: Any) -> Any:
    """Convert a set or QuerySet to a list, and lazy text to a string. Return other values unchanged."""
    if isinstance(value, Set):
        return sorted(value, key=str)
    if isinstance(value, QuerySet):
        return list(value)
    return str(value) if isinstance(value, Promise) else value


def to_plain_channels(value: object) -> object:
    """Convert the `channels` of an endpoint as `emit()` converts those of an event."""
    try:
        return resolve_channels(value)
    except InvalidEvent as error:
        raise InvalidRequest([(error.path, error.message)]) from None


def to_plain_filter(value: Any, path: str = "filter") -> Any:
    """Convert the values in a payload filter as `emit()` converts data and IDs.

    A value that cannot be converted is returned unchanged, for the filter's validation to reject.
    """
    value = to_plain_value(value.value if isinstance(value, Enum) else value)
    if path.count("/") > 3 * MAX_DEPTH:  # The filter is too deep, or contains itself.
        return value
    if isinstance(value, Mapping):
        return {key: to_plain_filter(item, f"{path}/{key}") for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [to_plain_filter(item, f"{path}/{index}") for index, item in enumerate(value)]
    if isinstance(value, Model):
        text = resolve_id_argument(path, value)
        # A tenant ID is always a string, but a primary key in the data keeps its type.
        return value.pk if isinstance(value.pk, int) and "tenant_id" not in path.split("/") else text
    try:
        return to_json_value(value)
    except UnserializableValue as error:
        raise InvalidRequest([(path, str(error))]) from None
    except TypeError, ValueError:
        return value


# Maps the REST API's field names to the Python API's argument names, where they differ.
_ARGUMENT_NAMES_BY_FIELD: Final = {
    "events": "event_types",
    "from": "earliest",
    "partner_id": "partner",
    "tenant_id": "tenant",
}


@contextmanager
def use_argument_names() -> Iterator[None]:
    """Make validation errors name Python arguments instead of REST API fields."""
    try:
        yield
    except InvalidRequest as error:
        errors = []
        for path, message in error.errors:
            field, slash, rest = path.partition("/")
            errors.append((_ARGUMENT_NAMES_BY_FIELD.get(field, field) + slash + rest, message))
        raise InvalidRequest(errors, code=error.code, fix=error.fix) from None
