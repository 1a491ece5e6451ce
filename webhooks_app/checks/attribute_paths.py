"""Find the attribute paths in a `connect_model()` call that would make the save of a valid row fail.

This module has no rules for values. It passes a field's extreme values to the validation of `emit()`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from inspect import isroutine
from types import FunctionType, MethodType
from typing import Any, Final

from django.db import models
from django.utils import timezone

from .. import conf
from ..connect.arguments import omit_blank_subject
from ..connect.bindings import CREATED, DELETED, Binding
from ..exceptions import InvalidEvent
from ..pipeline.emitting.validation import build_draft
from .field_samples import ModelField, Sample, list_samples

# The problem and the hint.
_Problem = tuple[str, str]

_FUNCTION_HINT: Final = "Pass a function that takes the instance and returns a valid value."


@dataclass(frozen=True, slots=True)
class PathCheck:
    """The check of one argument, such as `tenant="customer.organization_id"`."""

    binding: Binding
    argument: str
    path: str
    settings: conf.Settings

    def find_problems(self) -> Iterator[_Problem]:
        """Follow the path until it ends, or reaches an attribute whose values are unknown."""
        return self._follow(self.binding.model, self.path.split("."))

    @property
    def _source(self) -> str:
        return f'{self.argument}="{self.path}"'

    @property
    def _is_required(self) -> bool:
        if self.binding.condition is not None:  # It can exclude the rows that have no value.
            return False
        return self.argument == "environment" or (self.argument == "tenant" and self.settings.REQUIRE_TENANT)

    def _follow(self, model: type[models.Model], names: Sequence[str]) -> Iterator[_Problem]:
        name, *rest = names
        label = f"{model.__name__}.{name}"
        field = _find_field(model, name)
        if field is None:
            if not hasattr(model, name):
                yield self._describe_missing(model.__name__, name)
            elif isinstance(getattr(model, name), FunctionType | MethodType):
                yield self._describe_unusable(label, "method")
            return
        if field.many_to_many or field.one_to_many:
            yield self._describe_unusable(label, "manager")
            return
        if self._is_required and field.null:
            yield (
                f"{self._source} is required, so a save fails if {label} is empty.",
                "Pass a function that always returns a value, or a condition that excludes such rows.",
            )
        is_column = not field.is_relation or name == "pk" or name == getattr(field, "attname", None)
        if is_column and rest:
            yield from self._check_value_attribute(label, field, rest[0])
        elif is_column:
            yield from self._check_samples(label, self._list_column_samples(field))
        elif not isinstance(field.related_model, type):  # The model of a generic foreign key is unknown.
            return
        elif rest:
            yield from self._follow(field.related_model, rest)
        else:
            yield from self._check_samples(label, self._list_instance_samples(field.related_model))

    def _check_value_attribute(self, label: str, field: ModelField, name: str) -> Iterator[_Problem]:
        """Check that a path such as "uuid.hex" exists, without running a property such as a file's size."""
        samples = list_samples(field)
        if not samples:
            return
        value = samples[0].value
        if name not in dir(value):
            yield self._describe_missing(label, name)
        elif isroutine(getattr(type(value), name, None)):
            yield self._describe_unusable(f"{label}.{name}", "method")

    def _list_column_samples(self, field: ModelField) -> list[Sample]:
        if self.argument == "occurred_at" and self._is_set_for_every_event(field):
            return [Sample(timezone.now(), "is a datetime")]
        samples = list_samples(field)
        if self.binding.condition is None:
            return samples
        # A condition can exclude the rows that have a blank value, or that belong to another environment.
        if self.argument == "environment":
            return [sample for sample in samples if not isinstance(sample.value, str)]
        return [sample for sample in samples if sample.value != ""]

    def _is_set_for_every_event(self, field: ModelField) -> bool:
        """Return whether Django sets the field to the current time in each write that reads it."""
        if not isinstance(field, models.DateTimeField) or "." in self.path:
            return False
        if field.auto_now:
            return DELETED not in self.binding.events
        return field.auto_now_add and set(self.binding.events) == {CREATED} and self.binding.condition is None

    def _list_instance_samples(self, model: type[models.Model]) -> list[Sample]:
        """Return the values that instances stand for. Creating instances would run the project's code."""
        if self.argument not in ("tenant", "identity", "subject", "owner", "channels"):
            return [Sample(object(), "is a model instance")]
        samples = []
        for key in list_samples(model._meta.pk):
            text = str(key.value)
            value = {"owner": ("kind", text), "channels": [text]}.get(self.argument, text)
            if text:  # A primary key with `blank=True` is one that the model generates.
                samples.append(Sample(value, f"has a primary key that {key.description}"))
        return samples

    def _check_samples(self, label: str, samples: Sequence[Sample]) -> Iterator[_Problem]:
        for sample in samples:
            values = omit_blank_subject({"type": "check", "data": None, self.argument: sample.value})
            try:
                build_draft(values, lambda _: self.settings.RETENTION_DAYS, timezone.now())
            except InvalidEvent as error:
                yield (
                    f"with {self._source}, a save or deletion can fail if {label} {sample.description} "
                    f"({error}).",
                    f"Name a field that permits only valid values, or {_FUNCTION_HINT.lower()}",
                )
                return

    def _describe_missing(self, label: str, name: str) -> _Problem:
        return (
            f'{self._source} is an attribute path, but {label} has no attribute "{name}".',
            "Correct the path. For a constant, or an attribute that your code sets, pass a function.",
        )

    def _describe_unusable(self, label: str, kind: str) -> _Problem:
        return f"with {self._source}, saves will fail, because {label} is a {kind}.", _FUNCTION_HINT


def _find_field(model: type[models.Model], attribute: str) -> Any:
    """Return the field or reverse relation that an attribute of the model's instances reads, or None."""
    if attribute == "pk":
        return model._meta.pk
    for field in model._meta.get_fields():
        if isinstance(field, models.ForeignObjectRel):
            if attribute == field.get_accessor_name():
                return field
        elif attribute in (field.name, getattr(field, "attname", None)):
            return field
    return None
