"""Forms that register and change endpoints. They never contain a secret, not even in a hidden field."""

from typing import Any

from django import forms

from .. import conf
from ..actions.endpoints import authentication
from ..actions.endpoints.fields import readable
from ..models import Endpoint
from ..pages.forms import MomentField
from .forms import ActionForm, JsonField, LinesField, SigningField, TenantInput

OWNER = ("tenant_id", "partner_id", "environment")
TARGET = (
    *("url", "method", "description", "events", "identity_ids"),
    *("headers", "authentication", "expires_at", "dead_letter_to"),
)
CONTENT = ("format", "source", "payload_mode", "fields", "receipts")
LIMITS = ("policy", "policy_overrides", "ordering", "max_in_flight", "rate_limit")
ORDERINGS = {
    "none": "none: no order",
    "fifo": "fifo: one after another",
    "subject": "subject: one after another for each subject",
}


FORMATS = {
    "envelope": "envelope: the event with its id, type and time around it",
    "cloudevents": "cloudevents: one CloudEvents object",
    "cloudevents-binary": "cloudevents-binary: the data, with CloudEvents headers",
    "raw": "raw: the data alone",
    "a2a": "a2a: the data, as a push notification to an A2A client",
    "mcp": "mcp: the event, as MCP clients subscribe to it",
}
PAYLOADS = {
    "thin": "thin: all but personal fields",
    "fat": "fat: all, with the personal fields acknowledged below",
    "snapshot": "snapshot: the fields below alone",
}


class EndpointForm(ActionForm):
    """The fields that registering and changing have in common."""

    url = forms.CharField(label="URL", max_length=2048, widget=forms.TextInput(attrs={"size": 80}))
    events = LinesField(
        required=False,
        help_text="One per line: a type, order.* or *. Empty: no events are sent. With *, it also receives "
        "all types that are added later.",
    )
    identity_ids = JsonField(
        required=False, help_text="A list of identities. Empty: all events; []: no events are sent."
    )
    headers = JsonField(
        required=False,
        help_text='[{"name": "X-Team", "value": "…", "secret": true}]. A secret without a value keeps its '
        "present one, unless the URL changes to another host.",
    )
    authentication = JsonField(
        required=False,
        help_text='For brokers: {"login": {"username": "…", "password": "…"}}. Also client_certificate, '
        "ca_certificates and oauth. A secret that is left out stays as it is.",
    )
    dead_letter_to = forms.CharField(
        required=False,
        label="Dead letters to",
        max_length=30,
        empty_value=None,
        help_text="The ID of another webhook of its owner, which gets the events that are given up here.",
    )
    method = forms.ChoiceField(choices=[(each.value, each.value) for each in Endpoint.Method])
    format = forms.ChoiceField(choices=list(FORMATS.items()), help_text="Applies to new events.")
    source = forms.CharField(
        required=False,
        empty_value=None,
        max_length=500,
        help_text="The source of CloudEvents, a URI or path. Empty: the one of the settings.",
    )
    payload_mode = forms.ChoiceField(
        label="Data", choices=list(PAYLOADS.items()), help_text="Applies to new events."
    )
    receipts = forms.BooleanField(
        required=False,
        help_text="An event counts as delivered only once its receiver has signed for it. Needs a receiver "
        "that sends receipts.",
    )
    expires_at = MomentField(
        required=False,
        allow_age=False,
        label="Expires",
        help_text="The webhook is turned off then, unless this is changed.",
    )
    policy = forms.ChoiceField(choices=lambda: [(name, name) for name in conf.policies()])
    policy_overrides = JsonField(
        required=False, help_text='Values that replace those of the policy: {"waits": [30, 300]}.'
    )
    ordering = forms.ChoiceField(choices=list(ORDERINGS.items()), help_text="Applies to new events.")
    rate_limit = JsonField(required=False, help_text='{"per_second": 5, "burst": 10}. Empty: no limit.')
    description = forms.CharField(required=False, max_length=500, widget=forms.TextInput(attrs={"size": 80}))

    class Meta:
        model = Endpoint
        fields: tuple[str, ...] = (*TARGET, *(name for name in CONTENT if name != "fields"), *LIMITS)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # Its name is that of a member of forms.
        self.fields["fields"] = LinesField(
            required=False, help_text="What a snapshot consists of, one per line, such as customer.name."
        )

    def values(self) -> dict[str, Any]:
        """Return the arguments of the action; JSON left empty means the default."""
        empty: dict[str, Any] = {"headers": [], "policy_overrides": {}}
        return {
            name: empty.get(name) if value is None else value for name, value in self.cleaned_data.items()
        }


class RegisterForm(EndpointForm):
    """A new endpoint."""

    format = forms.TypedChoiceField(
        required=False, empty_value=None, choices=[("", "the policy's default"), *FORMATS.items()]
    )
    signing = SigningField("The signature schemes. None chosen: the policy's default.")
    ordering = forms.TypedChoiceField(
        required=False, empty_value=None, choices=[("", "the policy's default"), *ORDERINGS.items()]
    )
    max_in_flight = forms.IntegerField(
        required=False, help_text="Empty: 1 if the ordering is fifo, else the policy's default."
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
        fields = (*OWNER, *EndpointForm.Meta.fields)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.initial["policy"] = conf.current().DEFAULT_POLICY
        self.initial["ordering"] = self.initial["max_in_flight"] = None


class UpdateForm(EndpointForm):
    """Changes to an endpoint; hidden fields remember what was shown, so that only changes are sent on."""

    enabled = forms.BooleanField(required=False)
    acknowledged_fields = LinesField(
        required=False,
        label="Personal fields",
        help_text="Those that it may receive, one per line, each after its event type: "
        "order.paid:customer.email.",
    )
    retarget_pending = forms.BooleanField(
        required=False, help_text="With a new URL: send the deliveries that are still open there, too."
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.initial["enabled"] = self.instance.state.enabled
        for name in ("format", "source", "payload_mode", "fields", "acknowledged_fields"):
            self.initial[name] = getattr(self.instance, name)
        self.initial["headers"] = readable(self.instance.headers)
        self.initial["authentication"] = authentication.readable(self.instance.authentication)
        # A policy that the settings no longer have must not silently become another one.
        names = {self.instance.policy, *conf.policies()}
        self.fields["policy"].choices = [(name, name) for name in sorted(names)]  # type: ignore[attr-defined]
        for name, each in self.fields.items():
            each.show_hidden_initial = name != "retarget_pending"

    def clean(self) -> dict[str, Any]:
        """Refuse a change of a field that somebody else has changed since the page was opened."""
        for name in self.changes().keys() - {"retarget_pending"}:
            seen = self.data.get(self.add_initial_prefix(name))
            field = self.fields[name]
            stored = self.get_initial_for_field(field, name)
            # The field strips `seen`, so a stored value with outer whitespace would always look changed.
            if stored != seen and field.has_changed(stored, seen):
                self.add_error(name, "Somebody changed this after you opened the page. Reload it first.")
        return self.cleaned_data

    def changes(self) -> dict[str, Any]:
        """Return the fields that the person changed."""
        values = self.values()
        changed = {name: values[name] for name in self.changed_data if name in values}
        if "url" not in changed:
            changed.pop("retarget_pending", None)
        return changed
