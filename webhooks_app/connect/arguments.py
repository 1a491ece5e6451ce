"""The arguments that `connect_model()` reads from a row and passes to `emit()`."""

from collections.abc import Callable, Mapping
from typing import Any, TypedDict

from django.db.models import Model
from django.utils.functional import Promise

from ..events import prepare
from ..exceptions import InvalidEvent
from ..pipeline.emitting.emit import Draft
from ..pipeline.emitting.validation import clean_tenant
from .bindings import Binding
from .recipients import read_argument

# An attribute path such as "customer.organization_id", or a function that takes the instance.
Value = str | Callable[[Any], Any]


class EmitArguments(TypedDict, total=False):
    """Where to find each argument of `emit()`."""

    tenant: Value
    identity: Value
    owner: Value
    subject: Value
    event_id: Value
    occurred_at: Value
    expires_at: Value
    deliver_at: Value
    environment: Value
    channels: Value


def omit_blank_subject(values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Treat a blank subject as no subject. Any other blank argument is invalid."""
    subject = values.get("subject")
    if isinstance(subject, str | Promise) and not subject:
        return {**values, "subject": None}
    return values


def read_tenant(binding: Binding, row: Model) -> str:
    """Return the ID of a row's tenant, or "" if it has none."""
    return clean_tenant(read_argument(binding, "tenant", row)) or ""


def prepare_draft(binding: Binding, event_type: str, values: Mapping[str, Any], using: str) -> Draft:
    """Validate a row's arguments, and return a draft without data.

    Raises:
        InvalidEvent: A value is invalid. The message names its source, which the traceback of a save lacks.
    """
    try:
        return prepare({"type": event_type, "data": None, **omit_blank_subject(values)}, using)
    except InvalidEvent as error:
        call = _describe_call(binding, error.path)
        raise InvalidEvent(error.path, f"{error.message}. Check {call}.") from None


def _describe_call(binding: Binding, error_path: str) -> str:
    """Return the `connect_model()` call, with the argument that a path such as "channels/0" refers to."""
    label = binding.model._meta.label
    for argument in binding.getters:
        if error_path.startswith(argument):
            source = binding.declared[argument]
            text = f'"{source}"' if isinstance(source, str) else getattr(source, "__name__", "...")
            return f"connect_model({label}, {argument}={text})"
    return f"connect_model({label})"
