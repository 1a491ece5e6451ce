"""Forms that create and update endpoints. They never render a stored secret, even in a hidden field."""

from typing import Any

from django import forms

from .. import conf
from ..actions.endpoints import authentication
from ..actions.endpoints.fields import redact_headers
from ..models import Endpoint
from ..pages.forms import TimestampField
from .forms import ActionForm, JsonField, LinesField, SigningField, TenantInput

OWNER_FIELDS = ("tenant_id", "partner_id", "environment")
TARGET_FIELDS = (
    *("url", "method", "description", "events", "identity_ids"),
    *("headers", "authentication", "expires_at", "dead_letter_to"),
)
PAYLOAD_FIELDS = ("format", "source", "payload_mode", "fields", "receipts")
LIMIT_FIELDS = ("policy", "policy_overrides", "ordering", "max_in_flight", "rate_limit")
ORDERINGS = {
    "none": "none: no ordering guarantee",
    "fifo": "fifo: one at a time, in order",
    "subject": "subject: in order within each subject",
}


FORMATS = {
    "envelope": "envelope: the data wrapped with the event's ID, type and time",
    "cloudevents": "cloudevents: one CloudEvents object",
    "cloudevents-binary": "cloudevents-binary: the data, with CloudEvents headers",
    "raw": "raw: the data only",
    "a2a": "a2a: the data, as a push notification to an A2A client",
    "mcp": "mcp: the event format for MCP subscriptions",
}
PAYLOADS = {
    "thin": "thin: all fields except personal fields",
    "fat": "fat: all fields, including the personal fields acknowledged below",
    "snapshot": "snapshot: only the fields listed below",
}


class EndpointForm(ActionForm):
    """Fields shared by the add and change forms."""

    url = forms.CharField(label="URL", max_length=2048, widget=forms.TextInput(attrs={"size": 80}))
    events = LinesField(
        required=False,
        help_text=(
            "One event type or pattern, such as order.* or *, per line. * includes types that are added "
            "later. If this is blank, no events are sent."
        ),
    )
    identity_ids = JsonField(
        required=False,
        help_text="A JSON list of identity IDs. Leave blank for all events. With [], no events are sent.",
    )
    headers = JsonField(
        required=False,
        help_text=(
            '[{"name": "X-Team", "value": "…", "secret": true}]. Omit the value of a secret header to '
            "keep the stored value, unless you change the host in the URL."
        ),
    )
    authentication = JsonField(
        required=False,
        help_text=(
            'For brokers: {"login": {"username": "…", "password": "…"}}. Other keys are '
            "client_certificate, ca_certificates and oauth. Omit a secret to keep the stored value."
        ),
    )
    dead_letter_to = forms.CharField(
        required=False,
        label="Dead-letter webhook",
        max_length=30,
        empty_value=None,
        help_text=(
            "The ID of another webhook with the same owner. It receives the events that fail permanently."
        ),
    )
    method = forms.ChoiceField(choices=[(each.value, each.value) for each in Endpoint.Method])
    format = forms.ChoiceField(choices=list(FORMATS.items()), help_text="Applies to new events.")
    source = forms.CharField(
        required=False,
        empty_value=None,
        max_length=500,
        help_text="The CloudEvents source, as a URI or path. Leave blank to use the project's default.",
    )
    payload_mode = forms.ChoiceField(
        label="Data", choices=list(PAYLOADS.items()), help_text="Applies to new events."
    )
    receipts = forms.BooleanField(
        required=False,
        help_text=(
            "An event counts as delivered only after the receiver returns a signed receipt. The receiver "
            "must support receipts."
        ),
    )
    expires_at = TimestampField(
        required=False,
        allow_age=False,
        label="Expires",
        help_text="The webhook is disabled automatically at this time.",
    )
    policy = forms.ChoiceField(choices=lambda: [(name, name) for name in conf.policies()])
    policy_overrides = JsonField(
        required=False, help_text='Overrides for the retry policy, such as {"waits": [30, 300]}.'
    )
    ordering = forms.ChoiceField(choices=list(ORDERINGS.items()), help_text="Applies to new events.")
    rate_limit = JsonField(
        required=False, help_text='{"per_second": 5, "burst": 10}. Leave blank for no limit.'
    )
    description = forms.CharField(required=False, max_length=500, widget=forms.TextInput(attrs={"size": 80}))

    class Meta:
        model = Endpoint
        fields: tuple[str, ...] = (
            *TARGET_FIELDS,
            *(name for name in PAYLOAD_FIELDS if name != "fields"),
            *LIMIT_FIELDS,
        )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # This field cannot be declared on the class, because `fields` is an attribute of Form.
        self.fields["fields"] = LinesField(
            required=False,
            help_text="The fields to include in a snapshot, one per line, such as customer.name.",
        )

    def values(self) -> dict[str, Any]:
        """Return the action's arguments, with defaults for blank JSON fields."""
        empty: dict[str, Any] = {"headers": [], "policy_overrides": {}}
        return {
            name: empty.get(name) if value is None else value for name, value in self.cleaned_data.items()
        }


class RegisterForm(EndpointForm):
    """Form for a new endpoint."""

    format = forms.TypedChoiceField(
        required=False, empty_value=None, choices=[("", "the policy's default"), *FORMATS.items()]
    )
    signing = SigningField("The signature schemes. Leave unselected to use the policy's default.")
    ordering = forms.TypedChoiceField(
        required=False, empty_value=None, choices=[("", "the policy's default"), *ORDERINGS.items()]
    )
    max_in_flight = forms.IntegerField(
        required=False, help_text="Defaults to 1 with fifo ordering, and to the policy's limit otherwise."
    )
    tenant_id = forms.CharField(
        required=False, label="Tenant", max_length=128, empty_value=None, widget=TenantInput
    )
    partner_id = forms.CharField(
        required=False,
        max_length=128,
        empty_value=None,
        help_text="Leave tenant and partner empty to receive the events of all tenants.",
    )

    class Meta(EndpointForm.Meta):
        fields = (*OWNER_FIELDS, *EndpointForm.Meta.fields)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.initial["policy"] = conf.current().DEFAULT_POLICY
        self.initial["ordering"] = self.initial["max_in_flight"] = None


class UpdateForm(EndpointForm):
    """Form for an existing endpoint. Hidden initial values identify the fields that the user changed."""

    enabled = forms.BooleanField(required=False)
    acknowledged_fields = LinesField(
        required=False,
        label="Personal fields",
        help_text=(
            "The personal fields that this webhook may receive, one per line, prefixed with the event "
            "type. Example: order.paid:customer.email."
        ),
    )
    retarget_pending = forms.BooleanField(
        required=False, help_text="If you change the URL, also send pending deliveries to the new URL."
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.initial["enabled"] = self.instance.state.enabled
        for name in ("format", "source", "payload_mode", "fields", "acknowledged_fields"):
            self.initial[name] = getattr(self.instance, name)
        self.initial["headers"] = redact_headers(self.instance.headers)
        self.initial["authentication"] = authentication.redact_authentication(self.instance.authentication)
        # Keep a policy that was removed from the settings, so that saving does not silently replace it.
        names = {self.instance.policy, *conf.policies()}
        self.fields["policy"].choices = [(name, name) for name in sorted(names)]  # type: ignore[attr-defined]
        for name, each in self.fields.items():
            each.show_hidden_initial = name != "retarget_pending"

    def clean(self) -> dict[str, Any]:
        """Reject changes to fields that another user modified after the page was loaded."""
        for name in self.changes().keys() - {"retarget_pending"}:
            seen = self.data.get(self.add_initial_prefix(name))
            field = self.fields[name]
            stored = self.get_initial_for_field(field, name)
            # The field strips `seen`, so a stored value with outer whitespace would always look changed.
            if stored != seen and field.has_changed(stored, seen):
                self.add_error(
                    name, "This field was changed after you opened the page. Reload the page and try again."
                )
        return self.cleaned_data

    def changes(self) -> dict[str, Any]:
        """Return the fields that the user changed."""
        values = self.values()
        changed = {name: values[name] for name in self.changed_data if name in values}
        if "url" not in changed:
            changed.pop("retarget_pending", None)
        return changed
