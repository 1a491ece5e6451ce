"""The section for custom headers."""

from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final

from django import forms
from django.http import QueryDict
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from ...actions.endpoints.fields import redact_headers
from ...core.headers import MAX_HEADERS
from ...core.trimming import trim
from .authentication import get_stored_method, is_authorization
from .base import Data, Fields, Section, Values
from .fields import SecretField, TextField
from .secrets import get_displayable_name, is_secret_input

_COLUMNS: Final = ("name", "value", "hidden")


def _get_field_names(row: int) -> list[str]:
    return [f"header_{row}_{column}" for column in _COLUMNS]


def split_pasted_headers(data: QueryDict) -> None:
    """Split each `Name: value` line that was pasted into a name input."""
    for row in range(MAX_HEADERS):
        name, value, _hidden = _get_field_names(row)
        if ":" in data.get(name, ""):
            data[name], pasted = data.get(name, "").split(":", 1)
            data[value] = data.get(value) or pasted


class RedactedNameField(TextField):
    """A name input whose submitted text may contain a secret. Only `displayed` is rendered."""

    is_secret = True
    secret_notice = gettext_lazy("Text that may be a secret was removed. Enter only the name here.")

    def __init__(self, label: str, displayed: str) -> None:
        super().__init__(label)
        self.displayed = displayed

    def bound_data(self, data: Any, initial: Any) -> str:
        """Hide the rest of the submitted text."""
        return self.displayed


class HeadersSection(Section):
    """One row of inputs per header, followed by a blank row."""

    title = gettext_lazy("Custom headers")
    option = "headers"
    template_name = "webhooks_app/forms/headers.html"
    max_rows = MAX_HEADERS

    @cached_property
    def _stored(self) -> dict[str, dict[str, Any]]:
        """The saved headers by lowercase name, except one that the authentication section edits."""
        headers = redact_headers(self.instance.headers) if self.instance else []
        if get_stored_method(self.form) in ("basic", "bearer"):
            headers = [header for header in headers if not is_authorization(header)]
        return {header["name"].lower(): header for header in headers}

    def get_fields(self) -> Fields:
        """Return the fields of all rows."""
        data: Mapping[str, Any] = self.form.data or getattr(self.form, "draft", None) or self.get_initial()
        used = [row for row in range(MAX_HEADERS) if any(map(data.get, _get_field_names(row)))]
        fields: Fields = {}
        for row in range(min(MAX_HEADERS, max(len(self._stored), max(used, default=-1) + 1) + 1)):
            name, value, hidden = _get_field_names(row)
            header = trim(data.get(name, ""))
            fields[name] = self._build_name_field(header, has_value=bool(data.get(value)))
            if not header or self._is_secret(header, data.get(hidden)):
                fields[value] = SecretField(
                    _("Header value"),
                    is_stored=self._has_stored_secret(header),
                    widget=forms.TextInput({"spellcheck": "false"}),
                )
            else:
                fields[value] = TextField(_("Header value"))
            fields[hidden] = forms.BooleanField(label=_("Secret"), required=False)
        return fields

    def _build_name_field(self, header: str, *, has_value: bool) -> TextField:
        displayed = get_displayable_name(header, has_value=has_value)
        if self.form.is_bound and displayed != header and header.lower() not in self._stored:
            return RedactedNameField(_("Header name"), displayed)
        return TextField(_("Header name"))

    def get_initial(self) -> Values:
        """Return the saved headers without secret values."""
        initial: Values = {}
        for row, header in enumerate(self._stored.values()):
            name, value, hidden = _get_field_names(row)
            initial |= {name: header["name"], value: header.get("value"), hidden: header["secret"]}
        return initial

    def _has_stored_secret(self, name: str) -> bool:
        return bool(self._stored.get(name.lower(), {}).get("secret"))

    def _is_secret(self, name: str, is_checked: object) -> bool:
        """Return whether to hide a value. A new header is also secret if its name suggests a credential."""
        return bool(is_checked) or is_secret_input(name, False if name.lower() in self._stored else None)

    @property
    def _row_names(self) -> list[list[str]]:
        return [_get_field_names(row) for row in range(len(self.fields) // len(_COLUMNS))]

    @property
    def rows(self) -> list[list[forms.BoundField]]:
        """The fields of each row."""
        return [[self.form[name] for name in names] for names in self._row_names]

    @property
    def summary(self) -> str:
        """The names of the saved headers."""
        return ", ".join(header["name"] for header in self._stored.values())

    @property
    def is_open(self) -> bool:
        """Whether the section starts expanded."""
        return self.form.focus == "headers" or super().is_open

    def validate(self, data: Data) -> None:
        """Reject incomplete rows, and a header that the authentication method also sets."""
        for name, value, _hidden in self._row_names:
            header = data.get(name, "")
            if data.get(value) and not header:
                self.form.add_error(name, _("Enter a name, or clear the value to remove the header."))
            elif header and not data.get(value) and not self._has_stored_secret(header):
                self.form.add_error(value, _("Enter a value, or clear the name to remove the header."))
            elif header.lower() == "authorization" and data.get("auth_method") in ("basic", "bearer"):
                self.form.add_error(name, _("The selected authentication method already sets this header."))

    def apply(self, data: Data, values: Values) -> None:
        """Replace the headers, except one that the authentication section has set."""
        headers = values.setdefault("headers", [])
        for name, value, hidden in self._row_names:
            if not data[name]:
                continue
            path = f"headers/{len(headers)}"
            self.form.error_fields |= {"headers": name, path: name, f"{path}/value": value}
            header = {"name": data[name], "secret": True}
            if data[value]:
                header |= {"value": data[value], "secret": self._is_secret(data[name], data[hidden])}
            headers.append(header)
