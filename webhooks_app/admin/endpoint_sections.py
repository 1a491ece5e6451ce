"""The sections of the endpoint form that only the admin has."""

from typing import Final

from django import forms

from ..actions.endpoints.owner import check_platform_choice
from ..core.text.trimming import trim
from ..core.validation import InvalidValue
from ..models import Endpoint
from ..pages.endpoint_form.base import Data, Fields, Section, Values
from ..pages.endpoint_form.fields import LinesField, NumberField, SelectField, TextField
from ..pages.endpoint_form.form import EndpointForm
from ..pages.endpoint_form.retries import OverrideField, OverridesSection
from ..pages.forms import TimestampField
from .forms import TenantInput

ORDERINGS: Final = {
    "none": "No ordering guarantee (none)",
    "fifo": "One at a time, in order (fifo)",
    "subject": "In order within each subject (subject)",
}
# The payload modes. A personal field is one that its event type marks as personal data. The names differ from
# Stripe's, where a thin event is minimal and a snapshot is complete.
PAYLOADS: Final = {
    "thin": "All fields except personal fields (thin)",
    "fat": "All fields, including the personal fields that this endpoint may receive (fat)",
    "snapshot": "Only the fields listed in “Snapshot fields” (snapshot)",
}
_OWNER_ERRORS: Final = {
    "tenant_id": "Enter a tenant or a partner, or select “All tenants”.",
    "platform": "“All tenants” cannot be combined with a tenant or partner. Clear this option, or remove the "
    "tenant and the partner.",
}
_POLICY_DEFAULT: Final = {"": "The policy's default"}


class OwnerSection(Section[Endpoint]):
    """The tenant or partner, and the environment."""

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "tenant_id": TextField("Tenant", empty_value=None, widget=TenantInput),
            "partner_id": TextField(
                "Partner",
                "To include all tenants of a partner, enter the partner's ID and leave “Tenant” blank.",
                empty_value=None,
            ),
            "environment": SelectField("Environment", dict(Endpoint.Environment.choices)),
        }


class EndpointOwnerSection(OwnerSection):
    """The owner of a new endpoint. Sending every tenant's events to one URL must be an explicit choice."""

    form: EndpointForm
    # Always validate this section, so that a request cannot skip the choice by omitting the fields.
    is_submitted = True

    def get_fields(self) -> Fields:
        """Return the fields."""
        fields = super().get_fields()
        environment = fields.pop("environment")
        platform = forms.BooleanField(
            label="All tenants (platform)",
            required=False,
            help_text="This URL receives the events of every tenant, and events that have no tenant.",
        )
        return {**fields, "platform": platform, "environment": environment}

    def validate(self, data: Data) -> None:
        """Require either an owner or the "All tenants" checkbox, and reject the two together."""
        has_owner = bool(data.get("tenant_id") or data.get("partner_id"))
        try:
            check_platform_choice(self.form.actor, data["platform"], has_owner=has_owner)
        except InvalidValue as error:
            self.form.add_error(error.path, _OWNER_ERRORS[error.path])

    def apply(self, data: Data, values: Values) -> None:
        """Set the owner and the environment."""
        values.update({name: data[name] or None for name in self.fields})
        values["platform"] = data["platform"]


class EnabledSection(Section[Endpoint]):
    """Whether the endpoint is enabled."""

    def is_in(self, data: Data) -> bool:
        """Return True, because browsers do not submit an unchecked checkbox."""
        return True

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {"enabled": forms.BooleanField(label="Enabled", required=False, initial=True)}

    def get_initial(self) -> Values:
        """Return the current state."""
        return {"enabled": self.edited.state.enabled}


class PayloadSection(Section[Endpoint]):
    """The data that the endpoint receives."""

    title = "Payload data"

    def get_fields(self) -> Fields:
        """Return the fields."""
        fields: Fields = {
            "payload_mode": SelectField("Data", PAYLOADS, initial="thin", help_text="Applies to new events."),
            "fields": LinesField(
                "Snapshot fields",
                "The fields to send if you select “snapshot” above. Enter one field per line, such as "
                "customer.name.",
            ),
            "acknowledged_fields": LinesField(
                "Personal fields",
                "The personal fields that this endpoint may receive, one per line, prefixed with the event "
                "type. Example: order.paid:customer.email.",
            ),
            "source": TextField(
                "CloudEvents source",
                "A URI or path. Leave blank to use the project's default.",
                empty_value=None,
            ),
        }
        # `acknowledged_fields` lists the personal fields that the endpoint has opted in to. Only the form for
        # an existing endpoint offers it.
        if self.instance is None:
            del fields["acknowledged_fields"]
        return fields


class IdentitiesSection(Section[Endpoint]):
    """The filter by identity, which is a user or account within a tenant."""

    title = "Identities"

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "identity_ids": LinesField(
                "Identity IDs", "Enter one ID per line to send only those identities' events."
            ),
            "require_identity": forms.BooleanField(
                label="Send no events if “Identity IDs” is empty", required=False
            ),
        }

    def get_initial(self) -> Values:
        """Return the saved filter."""
        saved = self.edited.identity_ids
        return {"identity_ids": saved, "require_identity": saved is not None}

    def apply(self, data: Data, values: Values) -> None:
        """Set the filter. None matches all events, and an empty list matches no events."""
        values["identity_ids"] = data["identity_ids"] or ([] if data["require_identity"] else None)


class MetadataSection(Section[Endpoint]):
    """The values that match the endpoint to records in another system."""

    title = "External ID and metadata"

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "external_id": TextField("External ID", "The endpoint's ID in another system.", empty_value=None),
            "metadata": LinesField("Metadata", "Enter one key=value pair per line."),
        }

    @property
    def _stored_pairs(self) -> dict[str, tuple[str, str]]:
        """The saved (key, value) pairs, indexed by the line of text that displays each pair.

        Displaying a pair as one line removes its line breaks and surrounding whitespace. If the user submits
        the line unchanged, `_parse_pairs()` looks it up here and keeps the original key and value.
        """
        pairs = (self.instance.metadata or {}).items() if self.instance else ()
        return {trim(" ".join(f"{key}={value}".splitlines())): (key, value) for key, value in pairs}

    def get_initial(self) -> Values:
        """Return the saved values."""
        return {"external_id": self.edited.external_id, "metadata": list(self._stored_pairs)}

    def validate(self, data: Data) -> None:
        """Reject lines that are not pairs, and repeated keys."""
        lines = data.get("metadata", ())
        if not all("=" in line for line in lines):
            self.form.add_error("metadata", "Each line must have the form key=value.")
        elif len(self._parse_pairs(lines)) < len(lines):
            self.form.add_error("metadata", "Each key can appear only once.")

    def apply(self, data: Data, values: Values) -> None:
        """Set the external ID and the metadata."""
        values.update(external_id=data["external_id"], metadata=self._parse_pairs(data["metadata"]))

    def _parse_pairs(self, lines: list[str]) -> dict[str, str]:
        stored, pairs = self._stored_pairs, {}
        for line in lines:
            key, value = stored.get(line) or map(trim, line.split("=", 1))
            pairs[key] = value
        return pairs


class DeliverySection(Section[Endpoint]):
    """Ordering, concurrency, receipts, dead letters and expiry."""

    title = "Ordering and delivery"

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "ordering": SelectField(
                "Ordering",
                ORDERINGS if self.instance else {**_POLICY_DEFAULT, **ORDERINGS},
                help_text="Applies to new events.",
            ),
            "max_in_flight": NumberField(
                "Maximum concurrent requests", "If the ordering is fifo, this number must be 1."
            ),
            "min_in_flight": NumberField(
                "Minimum concurrent requests",
                "How many requests the receiver is known to handle concurrently (min_in_flight). Only an "
                "overload lowers the limit below this. Leave blank to rely on response times.",
            ),
            "receipts": forms.BooleanField(
                label="Require receipts",
                required=False,
                help_text="An event counts as delivered only after the receiver returns a signed receipt.",
            ),
            "dead_letter_to": TextField(
                "Dead-letter endpoint",
                "The ID of another endpoint with the same owner. Events that could not be delivered and will "
                "not be retried are forwarded to that endpoint.",
                empty_value=None,
            ),
            "expires_at": TimestampField(
                label="Expires",
                required=False,
                allow_age=False,
                help_text="The endpoint is disabled automatically at this time.",
            ),
        }

    def apply(self, data: Data, values: Values) -> None:
        """Set the values. A blank ordering uses the policy's default."""
        super().apply(data, values)
        values["ordering"] = data["ordering"] or None


def _build_number_field(
    path: str, label: str, help_text: str = "", *, is_list: bool = False
) -> OverrideField:
    return OverrideField(path, label, help_text, parse=NumberField(label).clean, is_list=is_list)


def _build_choice_field(path: str, label: str, choices: dict[object, str]) -> OverrideField:
    values = {str(value): value for value in choices}
    widget = forms.Select(
        choices=[*_POLICY_DEFAULT.items(), *((str(key), text) for key, text in choices.items())]
    )
    return OverrideField(path, label, parse=lambda text: values.get(text, text), widget=widget)


def _build_boolean_field(path: str, label: str) -> OverrideField:
    return _build_choice_field(path, label, {True: "Yes", False: "No"})


def _key_by_field_name(*fields: OverrideField) -> Fields:
    return {f"policy_{field.path.replace('/', '_')}": field for field in fields}


class PolicySection(OverridesSection):
    """The less common overrides of the endpoint's policy (its rules for retries, timeouts and failures)."""

    title = "Other policy overrides"
    template_name = "admin/webhooks_app/overrides_section.html"

    def get_fields(self) -> Fields:
        """Return the fields."""
        no_limit_help, statuses_help = (
            "Enter “none” for no limit.",
            "Separate codes with commas, or enter “none”.",
        )
        return _key_by_field_name(
            OverrideField(
                "window",
                "Retry window",
                f"How long a delivery can be retried, not counting pauses and suspensions. {no_limit_help}",
            ),
            OverrideField(
                "time_to_live",
                "Time to live",
                f"The time until a delivery expires, including pauses and suspensions. {no_limit_help}",
            ),
            OverrideField("max_wait", "Longest retry delay"),
            OverrideField("connect_timeout", "Connection timeout"),
            _build_number_field(
                "jitter",
                "Jitter",
                "How much retry delays vary. For example, 0.1 varies each delay by up to 10%.",
            ),
            _build_choice_field(
                "jitter_kind",
                "Jitter type",
                {"random": "Random", "delivery": "Fixed per delivery", "none": "None"},
            ),
            _build_number_field("retried", "Status codes to retry", statuses_help, is_list=True),
            _build_number_field(
                "retry_after_on", "Status codes that can set Retry-After", statuses_help, is_list=True
            ),
            _build_number_field("free_deferrals", "Retry-After delays that do not use an attempt"),
            _build_number_field("reply_bytes", "Response bytes to store"),
            _build_boolean_field("retry_refused", "Retry blocked addresses and invalid URLs"),
            _build_boolean_field("holds_on_503", "Slow down after a single 503 response"),
            _build_boolean_field("honours_control", "Obey the webhook-delivery response header"),
            _build_boolean_field("gone_disables", "Disable after a 410 response"),
            _build_boolean_field("warns_redirect", "Warn about redirects"),
            _build_boolean_field("notify_tenant", "Send operational events to the tenant"),
            _build_boolean_field("replay_while_open", "Allow replays while the circuit breaker is open"),
            _build_choice_field(
                "replay_id", "ID of a replayed event", {"same": "The same ID", "new": "A new ID"}
            ),
        )


class FailureSection(OverridesSection):
    """The overrides for automatic disabling and the circuit breaker."""

    title = "Automatic disabling and circuit breaker"
    template_name = PolicySection.template_name
    _GROUPS = ("auto_disable", "breaker")

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "no_auto_disable": forms.BooleanField(
                label="Never disable after repeated failures", required=False
            ),
            **_key_by_field_name(
                _build_number_field("auto_disable/failures", "Consecutive failures before disabling"),
                OverrideField("auto_disable/span", "Failure duration before disabling"),
                OverrideField(
                    "auto_disable/start_within",
                    "Longest gap between the first failures",
                    "After a longer gap, the failure duration starts again. This rule applies until the "
                    "failures have lasted for the minimum duration below.",
                ),
                OverrideField(
                    "auto_disable/start_span",
                    "Minimum duration of the first failures",
                    "How far apart the first and the latest failure must be before the failures count toward "
                    "disabling.",
                ),
                _build_number_field(
                    "auto_disable/warnings",
                    "Warnings",
                    "When to send a webhook.warning event. For example, “0.5, 0.9” warns at 50% and 90% of "
                    "the progress toward automatic disabling.",
                    is_list=True,
                ),
            ),
            "no_breaker": forms.BooleanField(label="Do not use a circuit breaker", required=False),
            **_key_by_field_name(
                _build_number_field("breaker/failures", "Consecutive failures that open the breaker"),
                OverrideField(
                    "breaker/open_seconds",
                    "Delay before the first probe",
                    "A probe is a request that tests the receiver while the breaker holds other deliveries.",
                ),
                OverrideField("breaker/probe_seconds", "Interval between rounds of probes"),
                _build_number_field("breaker/probes", "Probes per round"),
                _build_number_field(
                    "breaker/probes_to_half_open", "Successful probes that make the breaker half-open"
                ),
                _build_number_field("breaker/successes_to_close", "Successes that close the breaker"),
            ),
        }

    def get_initial(self) -> Values:
        """Return the saved overrides."""
        saved = self.edited.policy_overrides
        return super().get_initial() | {f"no_{group}": saved.get(group) is False for group in self._GROUPS}

    def apply(self, data: Data, values: Values) -> None:
        """Set the overrides.

        A selected "no_..." checkbox sets its group of overrides to False, which turns the feature off and
        discards the values in the group's other fields.
        """
        super().apply(data, values)
        overrides = values["policy_overrides"]
        for group in self._GROUPS:
            if data[f"no_{group}"]:
                overrides[group] = False
            elif overrides.get(group) is False:
                del overrides[group]
