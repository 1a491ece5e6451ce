"""Forms and fields that pass their values to an action, which validates and saves them."""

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
from ..tenancy import find_tenants, load_tenant_names

# Maximum number of tenants offered for autocompletion. Users can enter any other tenant by ID.
MAX_SUGGESTED_TENANTS = 500


class ActionForm(TrimMixin, forms.ModelForm):  # type: ignore[type-arg]
    """A ModelForm whose data is saved by an action."""

    def _post_clean(self) -> None:
        """Do not update the instance. The action writes only the changed fields."""


class TenantInput(forms.TextInput):
    """A tenant ID input that suggests tenants by name."""

    template_name = "admin/webhooks_app/tenant_input.html"

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        """Add the suggested tenants to the context."""
        context: dict[str, Any] = super().get_context(name, value, {**(attrs or {}), "list": f"{name}-list"})
        tenant_ids = find_tenants(conf.current().DATABASE, "", MAX_SUGGESTED_TENANTS)
        names = load_tenant_names(tenant_ids)
        return {**context, "tenants": [(each, names.get(each, "")) for each in tenant_ids]}


SIGNING = {
    "v1": "v1: a shared secret (Standard Webhooks)",
    "v1a": "v1a: a public key (Standard Webhooks)",
    "sha256": "sha256: a shared secret, the digest in a header",
    "rfc9421": "rfc9421: a public key, Ed25519 (HTTP Message Signatures)",
    "rfc9421-es256": "rfc9421-es256: a public key, P-256 (HTTP Message Signatures)",
}


class SigningField(forms.TypedMultipleChoiceField):
    """Selects signature schemes. An empty selection means the default."""

    widget = forms.CheckboxSelectMultiple

    def __init__(self, help_text: str) -> None:
        super().__init__(required=False, empty_value=None, choices=list(SIGNING.items()), help_text=help_text)


class LinesField(forms.CharField):
    """A list of strings, entered one per line."""

    widget = forms.Textarea(attrs={"rows": 4, "cols": 60})

    def to_python(self, value: Any) -> list[str]:  # type: ignore[override]
        """Return the lines that are not blank."""
        lines = value if isinstance(value, list) else (value or "").splitlines()
        return [trim(line) for line in lines if trim(line)]

    def prepare_value(self, value: Any) -> Any:
        """Join the lines for display."""
        return "\n".join(value) if isinstance(value, list) else value

    def has_changed(self, initial: Any, data: Any) -> bool:
        """Compare the lines."""
        return self.to_python(initial) != self.to_python(data)

    def validate(self, value: Any) -> None:
        """Accept an empty list."""

    def run_validators(self, value: Any) -> None:
        """Skip the validators, because the action validates each line."""


class JsonField(forms.JSONField):
    """A JSON field with the same rules as the API. Blank input means no value."""

    widget = forms.Textarea(attrs={"rows": 4, "cols": 60, "class": "vLargeTextField"})

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._find_error: Callable[[str], str | None] = _find_json_error

    def __deepcopy__(self, memo: Any) -> Any:
        """Give each form its own validation cache, because Django reads a field's value repeatedly."""
        field = super().__deepcopy__(memo)
        field._find_error = cache(_find_json_error)
        return field

    def to_python(self, value: Any) -> Any:
        """Return the parsed value, or raise ValidationError."""
        if error := self._get_error(value):
            raise ValidationError(error, code="invalid")
        return super().to_python(value)

    def bound_data(self, data: Any, initial: Any) -> Any:
        """Return the value to redisplay. Invalid JSON is kept as it was entered."""
        return InvalidJSONInput(data) if self._get_error(data) else super().bound_data(data, initial)

    def _get_error(self, value: Any) -> str | None:
        return self._find_error(value) if isinstance(value, str) and value else None

    def prepare_value(self, value: Any) -> Any:
        """Return the text to show."""
        return "" if value is None else super().prepare_value(value)


# This matches the API's request body limit.
MAX_JSON_LENGTH = 256 * 1024
# Above the payload limit of 100 levels, which has a more specific error, and far below the recursion limit.
MAX_NESTING = 200
# An unterminated string matches the rest of the input, which keeps matching linear.
_STRINGS = re.compile(r'"(?:[^"\\]|\\.)*+"?', re.DOTALL)
_BRACKETS = re.compile(r"[\[\]{}]")


def _find_json_error(text: str) -> str | None:
    """Return an error message if the text is not acceptable JSON, and None otherwise."""
    if len(text) > MAX_JSON_LENGTH:
        return f"Must have at most {MAX_JSON_LENGTH:,} characters."
    # Check the depth before parsing. Input near the recursion limit can parse and then crash later code.
    depth = 0
    for bracket in _BRACKETS.findall(_STRINGS.sub("", text)):
        depth += 1 if bracket in "[{" else -1
        if depth > MAX_NESTING:
            return "Nested too deeply."
    try:
        # A value that parses can still be too deep or too large to encode.
        encode(loads(text))
    except PayloadError as error:
        return f"{error.path.lstrip('/')}: {error.message}" if error.path else error.message
    return None
