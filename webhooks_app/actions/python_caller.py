"""The actor and the argument handling that the functions of the Python API share.

An actor is the caller of an operation, with a scope and permissions. See `access/actor.py`.
"""

from collections.abc import Iterator, Set
from contextlib import contextmanager
from typing import Any, Final, TypeAlias
from uuid import UUID

from django.db.models import Model, QuerySet
from django.utils.functional import Promise

from ..core.ids import stringify_id
from ..exceptions import InvalidRequest
from .access.actor import operator

Reference: TypeAlias = str | int | UUID | Model

# The project's own code has every permission. The audit log shows it as "system python".
SYSTEM_ACTOR: Final = operator("system", "python")


def resolve_id_argument(argument: str, value: object) -> str | None:
    """Return the ID for a tenant, partner or identity argument, which can be an ID or a model instance."""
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
