"""Forms that create and update topic subscriptions, which turn a broker's records into events."""

from typing import Any

from django import forms
from django.http import QueryDict

from ..models import Endpoint
from ..pages.endpoint_form.base import Data, Fields, Section, SectionedForm, Values
from ..pages.endpoint_form.credentials import CertificatesSection, LoginSection
from ..pages.endpoint_form.fields import PublicTextField, SelectField, TextField
from ..pages.endpoint_form.secrets import move_private_key
from ..topics.base import EARLIEST, LATEST
from .forms import MergingForm, TenantInput


class TopicSection(Section):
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
                help_text="A queue supports only “All retained records”.",
            ),
            "environment": SelectField("Environment", dict(Endpoint.Environment.choices)),
        }

    def apply(self, data: Data, values: Values) -> None:
        """Set the values, and show the errors for `from`, the API's name for `start`, at that field."""
        super().apply(data, values)
        self.form.error_fields["from"] = "start"


class RecordsSection(Section):
    """How records become events."""

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "event_type": TextField(
                "Event type",
                "The type for records that are not CloudEvents. If this is blank, they are rejected.",
                empty_value=None,
            ),
            "tenant_id": TextField(
                "Tenant", "The tenant that all events belong to.", empty_value=None, widget=TenantInput
            ),
            "tenant_attribute": TextField(
                "Tenant attribute",
                "Instead of a tenant, enter the CloudEvents attribute that holds its ID, such as tenantid.",
                empty_value=None,
            ),
            "enabled": forms.BooleanField(
                label="Enabled", required=False, initial=True, help_text="Clear this option to pause reading."
            ),
        }


class TopicLoginSection(LoginSection):
    """The broker credentials. Unlike on the endpoint form, they are offered even without DESTINATIONS."""

    is_available = True


class SubscriptionForm(SectionedForm):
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


class UpdateSubscriptionForm(SubscriptionForm, MergingForm):
    """The form for an existing subscription."""

    basic_section_classes = (RecordsSection, TopicLoginSection)
