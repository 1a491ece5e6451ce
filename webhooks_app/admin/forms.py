"""Fields and forms whose values go to an action, which validates them and names the fields it refuses."""

import re
from collections.abc import Callable
from functools import cache
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.forms.fields import InvalidJSONInput

from .. import conf
from ..core.strict_json import PayloadError, encode, loads
from ..core.trimming import trim
from ..pages.forms import TrimMixin
from ..tenancy import find_tenants, names_of

# Browsers offer those that fit what one types; of more, one types the id.
MOST_OFFERED = 500


class ActionForm(TrimMixin, forms.ModelForm):  # type: ignore[type-arg]
    """Shows the fields of a model, and leaves saving them to an action."""

    def _post_clean(self) -> None:
        """Leave the instance alone: the action writes the row, and only what was changed."""


class TenantInput(forms.TextInput):
    """An input that offers tenants by their names; whoever types an id may do so, too."""

    template_name = "admin/webhooks_app/tenant_input.html"

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        """Return what the template shows: the tenants that come first."""
        context: dict[str, Any] = super().get_context(name, value, {**(attrs or {}), "list": f"{name}-list"})
        found = find_tenants(conf.current().DATABASE, "", MOST_OFFERED)
        names = names_of(found)
        return {**context, "tenants": [(each, names.get(each, "")) for each in found]}


SIGNING = {
    "v1": "v1: a shared secret (Standard Webhooks)",
    "v1a": "v1a: a public key (Standard Webhooks)",
    "sha256": "sha256: a shared secret, the digest in a header",
    "rfc9421": "rfc9421: a public key, Ed25519 (HTTP Message Signatures)",
    "rfc9421-es256": "rfc9421-es256: a public key, P-256 (HTTP Message Signatures)",
}


class SigningField(forms.TypedMultipleChoiceField):
    """Signature schemes; none chosen means the default."""

    widget = forms.CheckboxSelectMultiple

    def __init__(self, help_text: str) -> None:
        super().__init__(required=False, empty_value=None, choices=list(SIGNING.items()), help_text=help_text)


class LinesField(forms.CharField):
    """A list of texts, one per line."""

    widget = forms.Textarea(attrs={"rows": 4, "cols": 60})

    def to_python(self, value: Any) -> list[str]:  # type: ignore[override]
        """Return the lines that are not blank."""
        lines = value if isinstance(value, list) else (value or "").splitlines()
        return [trim(line) for line in lines if trim(line)]

    def prepare_value(self, value: Any) -> Any:
        """Return the lines as one text."""
        return "\n".join(value) if isinstance(value, list) else value

    def has_changed(self, initial: Any, data: Any) -> bool:
        """Compare the lines."""
        return self.to_python(initial) != self.to_python(data)

    def validate(self, value: Any) -> None:
        """Accept an empty list."""

    def run_validators(self, value: Any) -> None:
        """Leave the lines to the action."""


class JsonField(forms.JSONField):
    """A JSON value that the API would accept, or a form error; an empty text means no value."""

    widget = forms.Textarea(attrs={"rows": 4, "cols": 60, "class": "vLargeTextField"})

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._fault: Callable[[str], str | None] = _json_fault

    def __deepcopy__(self, memo: Any) -> Any:
        """Return the field of a form. Django asks for its value again and again: a text is judged once."""
        field = super().__deepcopy__(memo)
        field._fault = cache(_json_fault)
        return field

    def to_python(self, value: Any) -> Any:
        """Return the value. Raises ValidationError saying what is wrong."""
        if fault := self._fault_of(value):
            raise ValidationError(fault, code="invalid")
        return super().to_python(value)

    def bound_data(self, data: Any, initial: Any) -> Any:
        """Return what the form shows again: refused text as it was typed."""
        return InvalidJSONInput(data) if self._fault_of(data) else super().bound_data(data, initial)

    def _fault_of(self, value: Any) -> str | None:
        return self._fault(value) if isinstance(value, str) and value else None

    def prepare_value(self, value: Any) -> Any:
        """Return the text to show."""
        return "" if value is None else super().prepare_value(value)


# As many as a body of the API may have.
MAX_TEXT = 256 * 1024
# Above the 100 levels that are allowed, whose error says more, and far below the parser's own limit.
MAX_NESTING = 200
# An unclosed string takes the rest of the text, so that no character is read twice.
_STRINGS = re.compile(r'"(?:[^"\\]|\\.)*+"?', re.DOTALL)
_BRACKETS = re.compile(r"[\[\]{}]")


def _json_fault(text: str) -> str | None:
    """Return what is wrong with a typed text, if anything."""
    if len(text) > MAX_TEXT:
        return f"Must have at most {MAX_TEXT:,} characters."
    # Counted before parsing: at the parser's own limit, whatever runs next may fail too.
    depth = 0
    for bracket in _BRACKETS.findall(_STRINGS.sub("", text)):
        depth += 1 if bracket in "[{" else -1
        if depth > MAX_NESTING:
            return "Nested too deeply."
    try:
        # What can be parsed may still be too deep or too large to be written again.
        encode(loads(text))
    except PayloadError as error:
        return f"{error.path.lstrip('/')}: {error.message}" if error.path else error.message
    return None
