"""The form that creates or updates an endpoint."""

from collections.abc import Sequence
from typing import Any, Final

from django import forms
from django.http import QueryDict
from django.utils.translation import gettext as _

from ... import conf
from ...actions.access.actor import Actor
from ...actions.access.visible import get_forbidden_types
from ...actions.endpoints.authentication import check_credentials_resubmitted
from ...actions.endpoints.chat import choose_chat_format
from ...actions.endpoints.headers import redact_headers
from ...core.chat.urls import detect_chat_format, is_secret_url
from ...core.text.trimming import trim
from ...core.validation import InvalidValue
from ...destinations.kinds import get_broker
from ...destinations.network import parse_stored_url
from ...exceptions import ActionError
from ...models import Endpoint
from .authentication import AuthenticationSection, move_url_credentials
from .base import Section, SectionedForm, Values
from .basics import DestinationSection
from .batches import BatchSection
from .credentials import CertificatesSection, LoginSection, RoleSection, get_public_credentials
from .debounce import DebounceSection
from .delivery import FormatSection, RateLimitSection, SigningSection
from .events import EventsSection
from .filters import PREVIEW_PARAMETER, FiltersSection, InvalidFilter
from .headers import HeadersSection, split_pasted_headers
from .retries import RetriesSection
from .secrets import move_private_key, remove_secrets

# The name of the buttons that show the form again for "pull", "url" or a destination type.
SWITCH_PARAMETER: Final = "switch_to"
BASIC_SECTIONS: Final[Sequence[type[Section[Endpoint]]]] = (DestinationSection, EventsSection)
ADVANCED_SECTIONS: Final[Sequence[type[Section[Endpoint]]]] = (
    AuthenticationSection,
    HeadersSection,
    FiltersSection,
    LoginSection,
    RoleSection,
    CertificatesSection,
    RateLimitSection,
    DebounceSection,
    BatchSection,
    FormatSection,
    SigningSection,
    RetriesSection,
)


def _is_for_pull(submitted: QueryDict, *, default: bool) -> bool:
    if SWITCH_PARAMETER in submitted:
        return submitted[SWITCH_PARAMETER] == "pull"
    return "pull" in submitted or (default and "url" not in submitted)


class EndpointForm(SectionedForm[Endpoint]):
    """Produces the arguments of `register_endpoint()` or `update_endpoint()`.

    Args:
        draft: Input that was kept from an earlier submission. An unbound form displays it.
        wants_pull: Whether the user has asked to add a pull endpoint.
    """

    basic_section_classes = BASIC_SECTIONS
    advanced_section_classes = ADVANCED_SECTIONS
    retargets_by_default = False

    def __init__(
        self,
        data: QueryDict | None,
        *,
        actor: Actor,
        draft: QueryDict | None = None,
        wants_pull: bool = False,
        **kwargs: Any,
    ) -> None:
        if data is not None:
            data = data.copy()
            split_pasted_headers(data)
            move_private_key(data)
        if data is not None and SWITCH_PARAMETER in data:
            draft = remove_secrets(data)
            data = None
        self.actor, self.draft = actor, draft
        # The event types that the user cannot subscribe to.
        self.hidden = get_forbidden_types(actor)
        instance = kwargs.get("instance")
        self.offers_pull = instance is None and conf.current().PULL_ENDPOINTS
        wants_pull = _is_for_pull(data or draft or QueryDict(), default=wants_pull)
        self.is_pull = instance.pull if instance else self.offers_pull and wants_pull
        if instance is not None:
            # The URL can change to another type. A mistyped one keeps the saved type.
            url = trim(data.get("url", "")) if data else ""
            self.broker = get_broker(url) or (None if url.startswith("http") else get_broker(instance.url))
        super().__init__(data, **kwargs)
        if data is not None and "basic_password" in self.fields:
            move_url_credentials(data)
        if self.instance is not None:
            self.fields["retarget_pending"] = forms.BooleanField(
                label=_("Send pending deliveries to the new URL"),
                help_text=_("Applies only if you change the URL while deliveries are pending."),
                initial=self.retargets_by_default,
                required=False,
            )
            self.fields["discard_credentials"] = forms.BooleanField(
                label=_("Remove the saved credentials"), required=False
            )
        for name, field in self.fields.items():
            # Always restore checkboxes that can start selected, because a draft omits the cleared ones.
            if draft is not None and (name in draft or name in {"events", "enabled", "retarget_pending"}):
                value = field.widget.value_from_datadict(draft, self.files, name)
                if field.has_changed(self.get_initial_for_field(field, name), value):
                    self.restored_fields.append(name)
                    self.initial[name] = value

    @property
    def requires_events(self) -> bool:
        """Whether an event type must be selected. An endpoint that receives only dead letters has none."""
        return False

    @property
    def chosen(self) -> list[str]:
        """The selected event patterns."""
        return self["events"].value() or []

    @property
    def filter_error(self) -> str:
        """The error in the submitted payload filter, unless the form already shows it."""
        value = self.cleaned_data.get("filter")
        return value.error if isinstance(value, InvalidFilter) else ""

    def full_clean(self) -> None:
        """Validate the form. If it has errors, no action runs, so also report an invalid filter."""
        super().full_clean()
        if self.errors and self.filter_error:
            self.add_error("filter", self.filter_error)

    def add_path_error(self, path: str, message: str) -> None:
        """Add an action's error, with the exact cause if it is about an invalid filter."""
        super().add_path_error(path, (path == "filter" and self.filter_error) or message)

    def is_valid(self) -> bool:
        """Return whether the form can be saved. A request for the filter preview is never saved."""
        return super().is_valid() and PREVIEW_PARAMETER not in self.data

    def values(self) -> Values:
        """Return the action's arguments, with the format of a chat service if the form chooses that."""
        values = super().values()
        if self.is_pull:
            return values if self.instance else {**values, "pull": True}
        if chat_format := self._choose_chat_format(values):
            values["format"] = chat_format
        return values

    @property
    def previous_endpoint(self) -> Endpoint | None:
        """The endpoint whose format the form has shown."""
        return self.instance

    def _choose_chat_format(self, values: Values) -> str | None:
        """Return the format of the chat service that a new URL belongs to, unless the user chose a format."""
        url = values["url"]
        previous = self.previous_endpoint
        if self.instance is None and "format" not in values:
            return detect_chat_format(url)
        if previous is None or values.get("format", previous.format) != previous.format:
            return None
        is_unchanged = self.instance is not None and url == self.instance.url
        return None if is_unchanged else choose_chat_format(url, previous.format)

    @property
    def chooses_teams(self) -> bool:
        """Whether a valid form has chosen Teams for the URL of a flow, which may expect JSON instead."""
        if self.is_pull:
            return False
        values = super().values()
        return bool(self._choose_chat_format(values)) and not is_secret_url(values["url"])

    def describe_teams_choice(self) -> str:
        """Return the note for the page that follows if `chooses_teams` is true."""
        choice = _("The URL looks like that of a Teams workflow, so events are sent as Teams cards.")
        if "format" not in self.options:
            return choice + " " + _("If your flow expects JSON, contact support.")
        return choice + " " + _("If your flow expects JSON, change the payload format in the settings.")

    def clean(self) -> dict[str, Any]:
        """Validate the form. If the URL has a new host, require the saved secrets to be entered again."""
        data = super().clean()
        if self.instance and "url" in self.changes and not self.errors:
            if data["retarget_pending"]:
                self.changes["retarget_pending"] = True
            old_url, new_url = parse_stored_url(self.instance.url), parse_stored_url(data["url"])
            if new_url is not None and (old_url is None or not new_url.origins <= old_url.origins):
                self._check_saved_secrets(self.instance, self.changes)
        return data

    def _check_saved_secrets(self, endpoint: Endpoint, changes: Values) -> None:
        """Handle the saved secrets of an endpoint whose URL is changing to a new host.

        `update_endpoint()` does not send saved secrets to a new host. For each secret that the user has not
        entered again, add an error to the form, or remove the secret through `changes` if the user agreed.
        """
        values = self.values()
        headers = values.get("headers", redact_headers(endpoint.headers))
        credentials: Values = values.get("authentication", get_public_credentials(endpoint))
        for index, header in enumerate(headers):
            # A header without a value would keep its saved secret.
            if "value" not in header and self._require_or_discard_secret(f"headers/{index}/value"):
                changes["headers"] = [each for each in changes.get("headers", headers) if each != header]
        for part, value in list(credentials.items()):
            try:
                check_credentials_resubmitted({"authentication": {part: value}}, endpoint.authentication)
            except InvalidValue as error:
                if self._require_or_discard_secret(error.path):
                    del credentials[part]
                    changes["authentication"] = credentials

    def _require_or_discard_secret(self, path: str) -> bool:
        """Return True if the saved secret at `path` should be removed. Otherwise, add an error.

        If the form has a field for the secret, the error asks the user to enter it again. If it does not, the
        user must select `discard_credentials` to remove the secret.
        """
        if name := self.find_field(path):
            message = _("Saved secrets are not sent to a new host. Enter this one again, or remove it.")
            self.add_error(name, message)
        elif self.cleaned_data.get("discard_credentials"):
            return True
        elif not self.has_error("discard_credentials"):
            message = _(
                "This endpoint has saved credentials, which are not sent to a new host. "
                "Select this option to continue without them, or contact support."
            )
            self.add_error("discard_credentials", message)
        return False

    def add_action_error(self, error: ActionError, *, summary: str = "") -> None:
        """Show an action's errors at their fields."""
        can_retarget = "url" in self.changed_data and self.cleaned_data.get("retarget_pending") is False
        if error.code == "deliveries_pending" and can_retarget:
            message = _(
                "Deliveries to the current URL are still pending. Select this option, or wait for them."
            )
            self.add_error("retarget_pending", message)
        else:
            super().add_action_error(error, summary=summary)
