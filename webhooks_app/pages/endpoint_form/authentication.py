"""The section for HTTP authentication. Basic and Bearer credentials are stored as a secret header."""

import re
from base64 import b64encode
from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from django import forms
from django.http import QueryDict
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from ...actions.access.actor import may_read_query_strings
from ...actions.endpoints.headers import redact_headers
from ...actions.endpoints.references import is_reference
from ...conf import InvalidSetting
from ...core.http.queries import mask_query
from ...core.secrets.encryption import EncryptionError
from ...core.secrets.references import MARKER
from ...core.text.trimming import trim
from ...destinations.broker import Broker
from ...destinations.encryption import decrypt_header
from ...exceptions import ConfigurationError
from ...models import Endpoint
from .base import Data, Fields, SectionedForm, Values
from .credentials import CredentialsSection
from .fields import (
    STORED_SECRET_PLACEHOLDER,
    PublicTextField,
    SecretField,
    SelectField,
    TextField,
    get_reference_help,
)
from .secrets import EMPTY_PASSWORD, URL_CREDENTIALS

if TYPE_CHECKING:
    from .form import EndpointForm

METHODS: Final = {
    "basic": gettext_lazy("Basic (username and password)"),
    "bearer": gettext_lazy("Bearer token"),
    "oauth": gettext_lazy("OAuth 2.0 client credentials"),
}


def is_authorization(header: Mapping[str, Any]) -> bool:
    """Return whether a custom header is the Authorization header."""
    return bool(header["name"].lower() == "authorization")


def get_stored_method(form: SectionedForm[Endpoint]) -> str:
    """Return the endpoint's authentication method, or "" if it has none that the form offers."""
    endpoint, method = form.instance, ""
    if endpoint is None:
        return ""
    if (endpoint.authentication or {}).get("oauth"):
        method = "oauth"
    elif header := next(filter(is_authorization, endpoint.headers), None):
        try:
            value = header.get("value") or decrypt_header(
                endpoint.public_id, header["name"], str(header.get("sealed"))
            )
        except InvalidSetting:
            raise
        except EncryptionError, ConfigurationError:
            return ""
        scheme = str(value).removeprefix(MARKER).partition(" ")[0].lower()
        method = scheme if scheme in ("basic", "bearer") else ""
    return method if method in form.options else ""


def move_url_credentials(data: QueryDict) -> None:
    """Turn `https://user:password@host/` into Basic authentication, unless other credentials are entered."""
    url = trim(data.get("url", ""))
    match = URL_CREDENTIALS.match(url)
    # Group 1 is the scheme, and group 2 is the credentials. Browsers read a backslash as the end of the host,
    # so a backslash in the credentials would make the intended host unclear.
    if match is None or match[1].lower() not in ("http://", "https://") or "\\" in match[2]:
        return
    username, _colon, password = match[2].partition(":")
    if username and data.get("auth_method") in ("", "basic") and not data.get("basic_password"):
        data["url"], data["auth_method"] = match[1] + url[match.end() :], "basic"
        data["basic_username"], data["basic_password"] = unquote(username), unquote(password)
        data[EMPTY_PASSWORD] = "" if password else "on"


class _UsernameField(TextField):
    """A username. If it is used without a password, it is treated as a secret, such as an API key."""

    is_secret = False

    def bound_data(self, data: Any, initial: Any) -> Any:
        """Hide the submitted value if it is a secret."""
        return "" if self.is_secret else data


class AuthenticationSection(CredentialsSection):
    """A choice of authentication method, with the fields of each method.

    This section must come before HeadersSection, because it starts the `headers` list to which that section
    appends.
    """

    form: EndpointForm
    title = gettext_lazy("Authentication")
    template_name = "webhooks_app/forms/authentication.html"
    part = "oauth"
    keys_by_field = {
        f"oauth_{key}": key
        for key in ("token_url", "client_id", "client_secret", "scope", "audience", "resource", "auth_method")
    }

    def applies_to(self, broker: Broker) -> bool:
        """Return False, because a broker has a login instead."""
        return False

    @cached_property
    def _stored_method(self) -> str:
        return get_stored_method(self.form)

    def get_fields(self) -> Fields:
        """Return the fields of the offered methods."""
        methods = {name: label for name, label in METHODS.items() if name in self.form.options}
        # If the endpoint has credentials that this form cannot display, hide the section, so that the user
        # cannot replace them by choosing another method.
        if not methods or (not self._stored_method and self._has_hidden_credentials()):
            return {}
        has_basic = self._stored_method == "basic"
        self._username_field = _UsernameField(
            _("Username"), placeholder=has_basic and STORED_SECRET_PLACEHOLDER
        )
        fields = {
            "basic_username": self._username_field,
            "basic_password": SecretField(_("Password"), is_stored=has_basic, strip=False),
            # The user must select this checkbox to save an empty password. A blank password input could be
            # unintentional, because the input is cleared when a form with errors is displayed again.
            EMPTY_PASSWORD: forms.BooleanField(label=_("Use an empty password"), required=False),
            "bearer_token": SecretField(
                _("Token"),
                get_reference_help(),
                is_stored=self._stored_method == "bearer",
            ),
            "oauth_token_url": PublicTextField(_("Token URL"), placeholder="https://"),
            "oauth_client_id": TextField(_("Client ID")),
            "oauth_client_secret": SecretField(
                _("Client secret"), get_reference_help(), is_stored=bool(self.stored)
            ),
            "oauth_scope": TextField(_("Scope (optional)"), _("Separate several scopes with spaces.")),
            "oauth_audience": TextField(_("Audience (optional)")),
            "oauth_resource": TextField(_("Resource (optional)")),
            "oauth_auth_method": SelectField(
                _("Send the client credentials"),
                {
                    "": _("Automatic"),
                    "client_secret_basic": _("In the Authorization header"),
                    "client_secret_post": _("In the request body"),
                },
            ),
        }
        return {
            "auth_method": SelectField(_("Authentication method"), {"": _("None"), **methods}),
            **{name: field for name, field in fields.items() if name.partition("_")[0] in methods},
        }

    def _has_hidden_credentials(self) -> bool:
        """Return whether OAuth settings are saved, or an Authorization header that the form cannot show."""
        has_header = self.instance is not None and any(map(is_authorization, self.instance.headers))
        return bool(self.stored) or (has_header and "headers" not in self.form.options)

    def get_initial(self) -> Values:
        """Return the saved method and the public OAuth settings. A user who may only view gets no query."""
        initial = {**super().get_initial(), "auth_method": self._stored_method}
        if initial.get("oauth_token_url") and not may_read_query_strings(self.form.actor):
            initial["oauth_token_url"] = mask_query(initial["oauth_token_url"])
        return initial

    def get_stored_secrets(self) -> object:
        """Return the stored Authorization header or the encrypted client secret."""
        if self._stored_method in ("basic", "bearer"):
            return list(filter(is_authorization, self.edited.headers))
        return super().get_stored_secrets()

    @property
    def methods(self) -> dict[str, list[forms.BoundField]]:
        """The fields of each method."""
        return {name: [each for each in self.bound_fields if each.name.startswith(name)] for name in METHODS}

    @property
    def summary(self) -> str:
        """The name of the saved method."""
        return str(METHODS.get(self._stored_method, ""))

    def validate(self, data: Data) -> None:
        """Require the credentials of the selected method, unless the saved ones are kept."""
        method = data.get("auth_method", "")
        uses_empty_password = method == "basic" and data.get(EMPTY_PASSWORD)
        secret_field = "basic_username" if uses_empty_password else "basic_password"
        self._username_field.is_secret = bool(data.get(EMPTY_PASSWORD))
        required_fields = {
            "basic": ("basic_username",) if uses_empty_password else ("basic_username", "basic_password"),
            "bearer": ("bearer_token",),
            "oauth": (
                "oauth_token_url",
                "oauth_client_id",
                *(() if self.stored else ("oauth_client_secret",)),
            ),
        }.get(method, ())
        # Saved Basic or Bearer credentials are kept if the method is unchanged and its fields are all blank.
        # In every other case, the method's fields are required.
        if (
            method == "oauth"
            or uses_empty_password
            or method != self._stored_method
            or any(map(data.get, required_fields))
        ):
            for name in required_fields:
                if data.get(name) == "":
                    self.form.add_error(name, self.fields[name].error_messages["required"])
        if uses_empty_password and data.get("basic_password"):
            self.form.add_error(EMPTY_PASSWORD, _("Clear this checkbox to use a password."))
        if method == "basic" and ":" in data.get("basic_username", ""):
            self.form.add_error("basic_username", _("A username cannot contain a colon."))
        if method == "basic" and is_reference(data.get(secret_field)):
            message = _("Enter the password itself. To use a reference, add a custom Authorization header.")
            self.form.add_error(secret_field, message)

    def apply(self, data: Data, values: Values) -> None:
        """Set the Authorization header or the OAuth settings for the selected method, and remove the rest."""
        method = data["auth_method"]
        if "oauth" in self.form.options:
            self.set_part(values, self.build_part(data) if method == "oauth" else None)
        headers = values["headers"] = []
        if method in ("basic", "bearer"):
            self.form.error_fields["headers/0"] = "basic_password" if method == "basic" else "bearer_token"
            value = _build_authorization(method, data)
            headers.append({"name": "Authorization", "secret": True, **({"value": value} if value else {})})
        # Without the headers section, nothing else adds the saved custom headers, so keep them here.
        if self.instance is not None and "headers" not in self.form.options:
            is_replaced = bool(headers) or self._stored_method in ("basic", "bearer")
            stored = redact_headers(self.instance.headers)
            headers += [header for header in stored if not (is_replaced and is_authorization(header))]


def _build_authorization(method: str, data: Data) -> str:
    """Return the value of the Authorization header, or "" to keep the saved one."""
    if method == "bearer":
        # Remove a pasted prefix such as "Bearer " or "Authorization: Bearer ".
        token = re.sub(r"(?i)\A(authorization:\s*)?bearer\s+", "", data["bearer_token"])
        return token and f"Bearer {token}"
    if not data["basic_password"] and not data.get(EMPTY_PASSWORD):
        return ""
    credentials = f"{data['basic_username']}:{data['basic_password']}"
    return f"Basic {b64encode(credentials.encode()).decode()}"
