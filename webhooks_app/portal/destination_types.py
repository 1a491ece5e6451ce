"""The destination types that a customer can choose, and their sections of the endpoint form."""

from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote

from django import forms
from django.http import QueryDict
from django.utils.translation import gettext as _

from .. import conf
from ..core.addresses.pasted import convert_address
from ..destinations.broker import Broker
from ..destinations.kinds import KINDS, get_broker_options, load_brokers
from ..destinations.network import get_net_options
from ..models import Endpoint
from ..pages.endpoint_form.base import Data, Fields, Section, Values
from ..pages.endpoint_form.credentials import LoginSection
from ..pages.endpoint_form.fields import PublicTextField, SecretField, get_reference_help
from ..pages.endpoint_form.secrets import URL_CREDENTIALS

if TYPE_CHECKING:
    from .forms import CustomerEndpointForm

TYPE_FIELD: Final = "kind"
# The label and an example address of each built-in type. Its instructions are in `portal/destinations/`.
_BUILT_IN: Final = {
    "kafka": ("Kafka", "kafka.example.com:9092/orders"),
    "rabbitmq": ("RabbitMQ", "amqps://rabbit.example.com/vhost?queue=orders"),
    "nats": ("NATS JetStream", "tls://nats.example.com:4222/orders"),
    "redis": ("Redis Streams", "rediss://redis.example.com:6379/orders"),
    "sqs": ("Amazon SQS", "https://sqs.eu-west-1.amazonaws.com/123456789012/orders"),
    "sns": ("Amazon SNS", "arn:aws:sns:eu-west-1:123456789012:orders"),
    "eventbridge": ("Amazon EventBridge", "arn:aws:events:eu-west-1:123456789012:event-bus/orders"),
    "kinesis": ("Amazon Kinesis", "arn:aws:kinesis:eu-west-1:123456789012:stream/orders"),
    "s3": ("Amazon S3", "s3://my-events/shop?region=eu-west-1"),
    "pubsub": ("Google Pub/Sub", "projects/my-project/topics/orders"),
}


class DestinationType(NamedTuple):
    """An enabled type. `kind` is empty for a project's own class, whose formats the app does not know."""

    broker: Broker
    kind: str
    label: str
    example: str
    # An address without TLS, if the settings allow one.
    local_example: str = ""


def get_destination_types() -> dict[str, DestinationType]:
    """Return the usable types by name. A project's own type is named after its URL scheme."""
    types = {}
    for broker in load_brokers(conf.current().DESTINATIONS).values():
        schemes = get_broker_options(broker, get_net_options()).rules.schemes
        kind = broker.kind
        if kind in _BUILT_IN and KINDS[kind] == f"{broker.__module__}.{type(broker).__name__}":
            label, example = _BUILT_IN[kind]
            path = convert_address(kind, example).split("/", 3)[3]
            if "region" in broker.options and "?" not in path:
                path += "?region=eu-west-1"
            local_example = f"{schemes[-1]}://localhost:PORT/{path}" if schemes[-1] in broker.plain else ""
            types[kind] = DestinationType(broker, kind, label, example, local_example)
        elif schemes:
            types[schemes[0]] = DestinationType(broker, "", kind, f"{schemes[0]}://example.com/orders")
    return types


class TypeSection(Section[Endpoint]):
    """The choice of a type, and the instructions for it."""

    template_name = "webhooks_app/portal/destination_types.html"
    needs_url = True
    form: CustomerEndpointForm

    def get_fields(self) -> Fields:
        """Return the field that submits the choice."""
        field = forms.CharField(required=False, widget=forms.HiddenInput)
        return {TYPE_FIELD: field} if self.form.destination_types else {}

    def apply(self, data: Data, values: Values) -> None:
        """Do nothing, because the action finds the type in the URL."""


class TypedLoginSection(LoginSection):
    """The credentials of a new endpoint, under the names that its provider uses."""

    form: CustomerEndpointForm

    def get_fields(self) -> Fields:
        """Return the fields."""
        if self.form.chosen_type and self.form.chosen_type.kind == "pubsub":
            self.keys_by_field = {"password": "password"}
            return {"password": SecretField(_("Service account key (JSON)"), get_reference_help())}
        label = _("Secret access key") if self.form.is_aws else _("Password or secret key")
        return {
            "username": PublicTextField(_("Access key ID") if self.form.is_aws else _("Username or key ID")),
            "password": SecretField(label, get_reference_help(), strip=self.form.is_aws),
        }

    def validate(self, data: Data) -> None:
        """Require an access key or a role for AWS, unless the user is only checking the form."""
        is_built_in_aws = self.form.is_aws and self.form.chosen_type and self.form.chosen_type.kind
        needs_key = is_built_in_aws and self.form.requires_events and not data.get("role_arn")
        for name, field in self.fields.items():
            if needs_key and data.get(name) == "":
                self.form.add_error(name, field.error_messages["required"])


def move_login(data: QueryDict) -> QueryDict:
    """Return the input with a broker URL's credentials in their fields. A typed login has priority."""
    data = data.copy()
    match = URL_CREDENTIALS.match(data.get("url", ""))
    if match is None or "http" in match[1].lower():
        return data
    username, colon, password = match[2].partition(":")
    # A single value is a token. If it could be a username, it stays in the URL, which the action rejects.
    if not colon and (data.get("password") or "amqp" in match[1].lower()):
        return data
    data["url"] = match[1] + match.string[match.end() :]
    if colon and username and not (data.get("username") and data.get("password")):
        data["username"] = unquote(username)
    data["password"] = data.get("password") or unquote(password if colon else username)
    return data
