"""The sections for certificates and broker credentials, which topic subscriptions also use."""

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Final

from django import forms
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from ... import conf
from ...actions.endpoints.authentication import redact_authentication
from ...actions.endpoints.trust_policy import get_trust_policy
from ...destinations.broker import Broker
from ...models import Endpoint, TopicSubscription
from .base import Data, Fields, Section, Setting, Values
from .fields import PublicTextField, SecretField, TextField, get_reference_help

if TYPE_CHECKING:
    from .form import EndpointForm

CLOUD_KINDS: Final = {"sqs", "sns", "eventbridge", "kinesis", "pubsub"}


def get_public_credentials(instance: Endpoint | TopicSubscription | None) -> dict[str, Any]:
    """Return the parts of `authentication` that are set, without their secrets."""
    parts = redact_authentication(instance.authentication) if instance is not None else None
    return {name: value for name, value in (parts or {}).items() if value}


class CredentialsSection(Section[Any]):
    """Edits one part of the `authentication` argument and leaves the other parts as they are.

    `authentication` is a dictionary. A part is one of its entries, such as `oauth` or `login`.
    """

    needs_url = True
    # The key in `authentication` that this section edits.
    part: ClassVar[str]
    # Maps the name of each form field to its key within the part.
    keys_by_field: Mapping[str, str] = {}

    @property
    def stored(self) -> Any:
        """The saved part without its secret."""
        return get_public_credentials(self.instance).get(self.part, {})

    def get_initial(self) -> Values:
        """Return the saved values."""
        return {name: self.stored.get(key) for name, key in self.keys_by_field.items() if name in self.fields}

    def list_settings(self) -> list[Setting]:
        """Return one setting, because a secret belongs to the values beside it."""
        return [Setting(self.fields, self.get_stored_secrets())]

    def get_stored_secrets(self) -> object:
        """Return the encrypted secret of the part, if any."""
        part = (self.edited.authentication or {}).get(self.part)
        return part.get("sealed") if isinstance(part, Mapping) else None

    def build_part(self, data: Data) -> dict[str, Any]:
        """Return the part without blank values. If a secret is omitted, the action keeps the saved secret."""
        self.form.error_fields[f"authentication/{self.part}"] = next(iter(self.keys_by_field))
        for name, key in self.keys_by_field.items():
            self.form.error_fields[f"authentication/{self.part}/{key}"] = name
        return {key: data[name] for name, key in self.keys_by_field.items() if data[name]}

    def set_part(self, values: Values, value: Any, part: str = "") -> None:
        """Replace a part, or remove it if `value` is None."""
        parts = values.setdefault("authentication", get_public_credentials(self.instance))
        parts.pop(part or self.part, None)
        if value is not None:
            parts[part or self.part] = value


class CertificatesSection(CredentialsSection):
    """A client certificate and private certificate authorities."""

    title = gettext_lazy("TLS certificates")
    option = "certificates"
    part = "client_certificate"
    keys_by_field = {"client_certificate": "certificate", "private_key": "key"}

    def applies_to(self, broker: Broker) -> bool:
        """Return whether the broker can be a customer's own server."""
        return broker.kind not in CLOUD_KINDS

    def get_fields(self) -> Fields:
        """Return the fields."""
        widget = forms.Textarea({"rows": 4, "spellcheck": "false", "dir": "ltr"})
        return {
            "client_certificate": PublicTextField(
                _("Client certificate"),
                _("For mutual TLS, paste the certificate chain in PEM format. Clear it to stop using it."),
                widget=widget,
            ),
            "private_key": SecretField(
                _("Private key"),
                _("The key of the client certificate, in PEM format and without a passphrase."),
                is_stored=bool(self.stored),
                widget=widget,
            ),
            "ca_certificates": PublicTextField(
                _("CA certificates"),
                _("If a private CA issued the server's certificate, paste the CA's certificate."),
                widget=widget,
            ),
        }

    def get_initial(self) -> Values:
        """Return the saved certificates."""
        ca_certificates = get_public_credentials(self.instance).get("ca_certificates", "")
        return {
            "client_certificate": str(self.stored.get("certificate", "")).strip(),
            "ca_certificates": ca_certificates.strip(),
        }

    def list_settings(self) -> list[Setting]:
        """Return the client certificate with its key, and the CA certificates."""
        pair = {name: self.fields[name] for name in self.keys_by_field}
        authorities = {"ca_certificates": self.fields["ca_certificates"]}
        return [Setting(pair, self.get_stored_secrets()), Setting(authorities)]

    @property
    def summary(self) -> str:
        """The expiry date of the client certificate, or a note that CA certificates are saved."""
        if self.stored:
            return _("Valid until {date}").format(date=str(self.stored.get("expires_at", ""))[:10])
        return _("CA certificates") if self.form.initial.get("ca_certificates") else ""

    def validate(self, data: Data) -> None:
        """Require a certificate and its key together, unless the saved key is kept."""
        message = forms.Field.default_error_messages["required"]
        certificate, key = data.get("client_certificate"), data.get("private_key")
        if key and certificate == "":
            self.form.add_error("client_certificate", message)
        elif "BEGIN CERTIFICATE" in (certificate or "") and key == "" and not self.stored:
            self.form.add_error("private_key", message)

    def apply(self, data: Data, values: Values) -> None:
        """Set the client certificate and the CA certificates."""
        self.form.error_fields["authentication/ca_certificates"] = "ca_certificates"
        self.set_part(values, self.build_part(data) or None)
        self.set_part(values, data["ca_certificates"] or None, "ca_certificates")


class LoginSection(CredentialsSection):
    """The username and password for a queue or broker."""

    title = gettext_lazy("Queue or broker credentials")
    part = "login"
    keys_by_field = {"username": "username", "password": "password"}

    @property
    def is_available(self) -> bool:
        """Whether the project allows broker destinations, or broker credentials are already saved."""
        return bool(conf.current().DESTINATIONS or self.stored)

    def get_fields(self) -> Fields:
        """Return the fields."""
        if not self.is_available:
            return {}
        fields: Fields = {
            "username": PublicTextField(_("Username or key ID")),
            "password": SecretField(
                _("Password or secret key"),
                self.get_password_help(),
                is_stored=bool(self.stored),
                strip=False,
            ),
        }
        if self.stored:
            fields["remove_login"] = forms.BooleanField(label=_("Remove these credentials"), required=False)
        return fields

    def list_settings(self) -> list[Setting]:
        """Return one setting, whose fields are the same with and without saved credentials."""
        fields = {**self.fields, "remove_login": forms.BooleanField()}
        return [Setting(fields, self.get_stored_secrets())]

    def get_password_help(self) -> str:
        """Return the help text of the password field."""
        broker = self.form.broker
        if "pubsub" not in conf.current().DESTINATIONS or (broker and broker.kind != "pubsub"):
            return get_reference_help()
        text = _("For Google Pub/Sub, paste the service account's JSON key file. No username is needed.")
        return f"{text} {get_reference_help()}".rstrip()

    @property
    def summary(self) -> str:
        """The saved username."""
        return str(self.stored.get("username") or "")

    def apply(self, data: Data, values: Values) -> None:
        """Set or remove the broker credentials.

        Only the checkbox removes saved credentials. Blank fields do not, because a saved password is
        displayed as blank and some brokers need no username.
        """
        login = self.build_part(data)
        self.set_part(values, login if (login or self.stored) and not data.get("remove_login") else None)


class RoleSection(CredentialsSection):
    """The IAM role for an AWS destination, with the trust policy that the role needs."""

    title = gettext_lazy("AWS role")
    template_name = "webhooks_app/forms/role.html"
    part = "role_arn"
    form: EndpointForm

    def applies_to(self, broker: Broker) -> bool:
        """Return whether the broker is an AWS service."""
        return getattr(broker, "supports_roles", False)

    def get_fields(self) -> Fields:
        """Return the fields."""
        if not (conf.current().AWS_PRINCIPAL_ARN or self.stored):
            return {}
        help_text = _("For an AWS destination, you can use an IAM role instead of an access key.")
        return {"role_arn": TextField(_("Role ARN"), help_text, empty_value=None)}

    def get_initial(self) -> Values:
        """Return the saved role."""
        return {"role_arn": self.summary}

    @property
    def summary(self) -> str:
        """The saved role."""
        return str(self.stored or "")

    @property
    def trust_policy(self) -> str:
        """The IAM trust policy as JSON, or "" if an operator has not chosen the endpoint's owner yet."""
        if self.instance is None and self.form.actor.scope == "platform":
            return ""
        owner = (self.instance.tenant_id, self.instance.partner_id) if self.instance else (None, None)
        policy = get_trust_policy(self.form.actor, *owner).policy
        return json.dumps(policy, indent=2) if policy else ""

    def apply(self, data: Data, values: Values) -> None:
        """Set or remove the role. The AWS external ID is left out, because the action adds it."""
        self.form.error_fields["authentication/role_arn"] = "role_arn"
        self.set_part(values, data["role_arn"])
        self.set_part(values, None, "external_id")
