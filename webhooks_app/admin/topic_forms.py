"""Forms that create and update topic subscriptions, which turn a message broker's records into events."""

from typing import Any

from django import forms
from django.http import QueryDict

from ..models import Endpoint, TopicSubscription
from ..pages.endpoint_form.base import Data, Fields, Section, SectionedForm, Values
from ..pages.endpoint_form.credentials import CertificatesSection, LoginSection
from ..pages.endpoint_form.fields import PublicTextField, SelectField, TextField, get_reference_help
from ..pages.endpoint_form.secrets import move_private_key
from ..topics.base import EARLIEST, LATEST
from .forms import AdminMergingForm, TenantInput


class TopicSection(Section[TopicSubscription]):
    """The settings that cannot be changed after the subscription is created."""

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "url": PublicTextField(
                "Topic URL", "For example, rediss://redis.example.com/orders.", required=True
            ),
            "start": SelectField(
                "Records to read",
                {LATEST: "New records only (latest)", EARLIEST: "All retained records (earliest)"},
                help_text="If the URL names a queue, such as a RabbitMQ queue, select "
                "“All retained records”.",
            ),
            "environment": SelectField("Environment", dict(Endpoint.Environment.choices)),
        }

    def apply(self, data: Data, values: Values) -> None:
        """Set the values.

        The API's name for the `start` field is `from`, so errors for `from` are shown on the `start` field.
        """
        super().apply(data, values)
        self.form.error_fields["from"] = "start"


class RecordsSection(Section[TopicSubscription]):
    """The event type and tenant to give to the topic's records, and whether reading is enabled."""

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "event_type": TextField(
                "Event type",
                "The event type to use for records that are not in the CloudEvents format. If you leave "
                "this field blank, those records are rejected.",
                empty_value=None,
            ),
            "tenant_id": TextField(
                "Tenant", "The tenant that all events belong to.", empty_value=None, widget=TenantInput
            ),
            "tenant_attribute": TextField(
                "Tenant attribute",
                "If the records belong to different tenants, leave “Tenant” blank and enter the name of "
                "the CloudEvents attribute that holds each record's tenant ID, such as tenantid.",
                empty_value=None,
            ),
            "enabled": forms.BooleanField(
                label="Enabled", required=False, initial=True, help_text="Clear this option to pause reading."
            ),
        }


class TopicLoginSection(LoginSection):
    """The username and password for the message broker.

    A subscription's form always shows these fields. The endpoint form shows them only if the DESTINATIONS
    setting is set or the endpoint already has broker credentials.
    """

    is_available = True

    def get_password_help(self) -> str:
        """Return the help text without the part about Pub/Sub, which cannot be read as a topic."""
        return get_reference_help()


class SubscriptionForm(SectionedForm[TopicSubscription]):
    """The base of the add and edit forms. It accepts a client certificate and its key as one PEM file."""

    advanced_section_classes = (CertificatesSection,)

    def __init__(self, data: QueryDict | None, **kwargs: Any) -> None:
        if data is not None:
            data = data.copy()
            move_private_key(data)
        super().__init__(data, **kwargs)


class CreateSubscriptionForm(SubscriptionForm):
    """The form for a new subscription."""

    basic_section_classes = (TopicSection, TopicLoginSection, RecordsSection)


class UpdateSubscriptionForm(AdminMergingForm[TopicSubscription], SubscriptionForm):
    """The form for an existing subscription."""

    basic_section_classes = (RecordsSection, TopicLoginSection)
