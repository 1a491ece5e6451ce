"""The section for custom headers."""

from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final

from django import forms
from django.http import QueryDict
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from ...actions.endpoints.headers import redact_headers
from ...core.http.headers import MAX_HEADERS
from ...core.text.trimming import trim
from ...destinations.broker import Broker
from ...models import Endpoint
from .authentication import get_stored_method, is_authorization
from .base import Data, Fields, Section, Setting, Values
from .fields import SecretField, TextField
from .secrets import get_displayable_name, is_secret_input

# The inputs of each row. "hidden" is the checkbox that marks the value as secret.
_COLUMNS: Final = ("name", "value", "hidden")


def _get_field_names(row: int) -> list[str]:
    return [f"header_{row}_{column}" for column in _COLUMNS]


def split_pasted_headers(data: QueryDict) -> None:
    """Split each `Name: value` line that was pasted into a name input."""
    for row in range(MAX_HEADERS):
        name_field, value_field, _secret_field = _get_field_names(row)
        if ":" in data.get(name_field, ""):
            data[name_field], pasted_value = data.get(name_field, "").split(":", 1)
            data[value_field] = data.get(value_field) or pasted_value


class RedactedNameField(TextField):
    """A header name input whose submitted text may contain a secret. Only `displayed_name` is rendered."""

    is_secret = True
    secret_notice = gettext_lazy("Text that may be a secret was removed. Enter only the name here.")

    def __init__(self, label: str, displayed_name: str) -> None:
        super().__init__(label)
        self.displayed_name = displayed_name

    def bound_data(self, data: Any, initial: Any) -> str:
        """Return only the part of the submitted text that is safe to display."""
        return self.displayed_name


class HeadersSection(Section[Endpoint]):
    """One row of inputs per header, followed by a blank row."""

    title = gettext_lazy("Custom headers")
    option = "headers"
    template_name = "webhooks_app/forms/headers.html"
    max_rows = MAX_HEADERS

    @cached_property
    def _stored(self) -> dict[str, dict[str, Any]]:
        """The saved headers by lowercase name, without the Authorization header of Basic or Bearer auth."""
        headers = redact_headers(self.instance.headers) if self.instance else []
        if get_stored_method(self.form) in ("basic", "bearer"):
            headers = [header for header in headers if not is_authorization(header)]
        return {header["name"].lower(): header for header in headers}

    def applies_to(self, broker: Broker) -> bool:
        """Return whether the broker's messages have headers."""
        return broker.sends_headers

    def get_fields(self) -> Fields:
        """Return the fields of all rows."""
        data: Mapping[str, Any] = self.form.data or getattr(self.form, "draft", None) or self.get_initial()
        used_rows = [row for row in range(MAX_HEADERS) if any(map(data.get, _get_field_names(row)))]
        fields: Fields = {}
        filled_row_count = max(len(self._stored), max(used_rows, default=-1) + 1)
        for row in range(min(MAX_HEADERS, filled_row_count + 1)):  # Add one blank row.
            name_field, value_field, secret_field = _get_field_names(row)
            header_name = trim(data.get(name_field, ""))
            fields[name_field] = self._build_name_field(header_name, has_value=bool(data.get(value_field)))
            if not header_name or self._is_secret(header_name, data.get(secret_field)):
                fields[value_field] = SecretField(
                    _("Header value"),
                    is_stored=self._has_stored_secret(header_name),
                    widget=forms.TextInput({"spellcheck": "false"}),
                )
            else:
                fields[value_field] = TextField(_("Header value"))
            fields[secret_field] = forms.BooleanField(label=_("Secret"), required=False)
        return fields

    def _build_name_field(self, header_name: str, *, has_value: bool) -> TextField:
        displayed_name = get_displayable_name(header_name, has_value=has_value)
        if self.form.is_bound and displayed_name != header_name and header_name.lower() not in self._stored:
            return RedactedNameField(_("Header name"), displayed_name)
        return TextField(_("Header name"))

    def get_initial(self) -> Values:
        """Return the saved headers without secret values."""
        initial: Values = {}
        for row, header in enumerate(self._stored.values()):
            name_field, value_field, secret_field = _get_field_names(row)
            initial |= {
                name_field: header["name"],
                value_field: header.get("value"),
                secret_field: header["secret"],
            }
        return initial

    def list_settings(self) -> list[Setting]:
        """Return all possible rows as one setting, because a header's row can change."""
        columns = (TextField(""), TextField(""), forms.BooleanField())
        fields: Fields = {}
        for row in range(MAX_HEADERS):
            fields.update(zip(_get_field_names(row), columns, strict=True))
        stored = [header for header in self.edited.headers if self._has_stored_secret(header["name"])]
        return [Setting(fields, stored)]

    def _has_stored_secret(self, name: str) -> bool:
        return bool(self._stored.get(name.lower(), {}).get("secret"))

    def _is_secret(self, name: str, is_checked: object) -> bool:
        """Return whether to hide a value. A new header is also secret if its name suggests a credential."""
        return bool(is_checked) or is_secret_input(name, False if name.lower() in self._stored else None)

    @property
    def _field_names_by_row(self) -> list[list[str]]:
        return [_get_field_names(row) for row in range(len(self.fields) // len(_COLUMNS))]

    @property
    def rows(self) -> list[list[forms.BoundField]]:
        """The fields of each row."""
        return [[self.form[name] for name in names] for names in self._field_names_by_row]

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
        for name_field, value_field, _secret_field in self._field_names_by_row:
            header_name = data.get(name_field, "")
            if data.get(value_field) and not header_name:
                self.form.add_error(name_field, _("Enter a name, or clear the value to remove the header."))
            elif header_name and not data.get(value_field) and not self._has_stored_secret(header_name):
                self.form.add_error(value_field, _("Enter a value, or clear the name to remove the header."))
            elif header_name.lower() == "authorization" and data.get("auth_method") in ("basic", "bearer"):
                self.form.add_error(
                    name_field, _("The selected authentication method already sets this header.")
                )

    def apply(self, data: Data, values: Values) -> None:
        """Append the submitted headers after any Authorization header from the authentication section."""
        headers = values.setdefault("headers", [])
        for name_field, value_field, secret_field in self._field_names_by_row:
            if not data[name_field]:
                continue
            path = f"headers/{len(headers)}"
            self.form.error_fields |= {"headers": name_field, path: name_field, f"{path}/value": value_field}
            # A header without a value keeps its saved secret.
            header = {"name": data[name_field], "secret": True}
            if data[value_field]:
                header |= {
                    "value": data[value_field],
                    "secret": self._is_secret(data[name_field], data[secret_field]),
                }
            headers.append(header)
