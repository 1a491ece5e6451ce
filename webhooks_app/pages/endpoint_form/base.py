"""Forms that are assembled from sections. Each section converts its fields to the arguments of an action."""

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from django import forms
from django.http import QueryDict
from django.utils.text import capfirst

from ...conf.definition import PORTAL_OPTIONS
from ...exceptions import ActionError, InvalidRequest
from ..forms import TrimMixin
from ..texts import translated

if TYPE_CHECKING:
    from django_stubs_ext import StrOrPromise

Data = Mapping[str, Any]
Values = dict[str, Any]
Fields = dict[str, forms.Field]


class Section:
    """A group of fields. By default, each field has the name of a model attribute and an action argument."""

    title: ClassVar["StrOrPromise"] = ""
    # The name in PORTAL_OPTIONS that enables this section, if any.
    option: ClassVar[str | None] = None
    template_name: ClassVar[str] = "webhooks_app/forms/section.html"

    def __init__(self, form: "SectionedForm") -> None:
        self.form = form
        # The object being edited, or None on an add form.
        self.instance = form.instance
        self.fields = self.get_fields() if self.option is None or self.option in form.options else {}

    def get_fields(self) -> Fields:
        """Return the fields. A section without fields is left out of the form."""
        raise NotImplementedError

    def get_initial(self) -> Values:
        """Return the field values of the object being edited. They must not include secrets."""
        return {name: getattr(self.instance, name) for name in self.fields}

    def validate(self, data: Data) -> None:
        """Add errors to the form for problems that the action cannot detect. Invalid fields are missing."""

    def apply(self, data: Data, values: Values) -> None:
        """Write the action's arguments to `values`.

        This is also called with the initial data, to find out which arguments have changed. If an argument
        is not named after its field, add its path to `form.error_fields`.
        """
        values.update({name: data[name] for name in self.fields})

    @property
    def summary(self) -> str:
        """A short description of the saved settings, which is visible while the section is collapsed."""
        return ""

    @property
    def bound_fields(self) -> list[forms.BoundField]:
        """The fields to render."""
        return [self.form[name] for name in self.fields]

    @property
    def is_submitted(self) -> bool:
        """Whether the request has this section. A project's own template may not render it."""
        return any(name in self.form.data for name in self.fields)

    @property
    def is_open(self) -> bool:
        """Whether the section has an error, unsaved input or the field that a link points to."""
        names = (
            self.form.focus,
            *self.form.errors,
            *(self.form.changed_data if self.is_submitted else self.form.restored),
        )
        return any(name in self.fields for name in names)


class SectionedForm(TrimMixin, forms.Form):
    """A form that creates or updates an object through an action.

    Args:
        instance: The object to edit, or None to add one.
        options: The optional features to offer. Submitted values for other features are ignored.
        focus: The name of a field whose section starts expanded.
    """

    basic_section_classes: ClassVar[Sequence[type[Section]]] = ()
    advanced_section_classes: ClassVar[Sequence[type[Section]]] = ()

    def __init__(
        self,
        data: QueryDict | None = None,
        *,
        instance: Any = None,
        options: Collection[str] = PORTAL_OPTIONS,
        focus: str = "",
    ) -> None:
        super().__init__(data, auto_id="%s", label_suffix="")
        self.instance, self.options, self.focus = instance, options, focus
        # Maps the paths in an action's errors to field names.
        self.error_fields: dict[str, str] = {}
        # The names of the fields that display unsaved input from a draft.
        self.restored: list[str] = []
        # The arguments that the user has changed. Validating an edit form sets them.
        self.changes: Values = {}
        self.basic_sections = self._add_sections(self.basic_section_classes)
        self.advanced_sections = self._add_sections(self.advanced_section_classes)
        self.sections = [*self.basic_sections, *self.advanced_sections]
        for field in self.fields.values():
            if getattr(field.widget, "input_type", "") not in ("checkbox", "hidden"):
                field.widget.attrs.setdefault("class", "wh-input")

    def _add_sections(self, classes: Sequence[type[Section]]) -> list[Section]:
        sections = [section for cls in classes if (section := cls(self)).fields]
        for section in sections:
            self.fields.update(section.fields)
            if self.instance is not None:
                self.initial.update(section.get_initial())
        return sections

    @property
    def is_advanced_open(self) -> bool:
        """Whether the advanced options start expanded."""
        return any(section.is_open for section in self.advanced_sections)

    def clean(self) -> dict[str, Any]:
        """Validate each submitted section, then find the changes."""
        for section in self.sections:
            if section.is_submitted:
                section.validate(self.cleaned_data)
        if self.instance is not None and not self.errors:
            self.changes = self.find_changes()
        return self.cleaned_data

    def values(self) -> Values:
        """Return the action's arguments for a valid form."""
        return self._build_values(use_submitted=True)

    def stored_values(self) -> Values:
        """Return the arguments that submitting the form unchanged would produce."""
        return self._build_values(use_submitted=False)

    def find_changes(self) -> Values:
        """Return the arguments that differ from the stored ones."""
        stored = self.stored_values()
        return {name: value for name, value in self.values().items() if value != stored.get(name)}

    def _build_values(self, *, use_submitted: bool) -> Values:
        values: Values = {}
        self.error_fields = {}
        for section in self.sections:
            if use_submitted and section.is_submitted:
                section.apply(self.cleaned_data, values)
            else:
                section.apply({name: self.clean_initial(name) for name in section.fields}, values)
        return values

    def clean_initial(self, name: str) -> Any:
        """Return a field's initial value in the form that it has after a submission."""
        field, initial = self.fields[name], self[name].initial
        try:
            return field.to_python(field.prepare_value(initial))
        except forms.ValidationError:
            return initial

    def add_action_error(self, error: ActionError, *, summary: str = "") -> None:
        """Show an action's errors at their fields. `summary` replaces an error that names no field."""
        if not isinstance(error, InvalidRequest):
            self.add_error(None, summary or error.full_message)
            return
        for path, message in error.errors:
            field = self.fields.get(self.find_field(path) or "")
            if field is not None and hasattr(field, "adapt_error"):
                message = field.adapt_error(message)
            self.add_path_error(path, capfirst(translated(message)))

    def add_path_error(self, path: str, message: str) -> None:
        """Add an error for an argument path such as `headers/0/value`."""
        name = self.find_field(path)
        self.add_error(name, message if name or not path else f"{path}: {message}")

    def find_field(self, path: str) -> str | None:
        """Return the name of the field for an argument path, or None if the form has no such field."""
        while path:
            if (name := self.error_fields.get(path, path)) in self.fields:
                return name
            path = path.rpartition("/")[0]
        return None
