"""The portal's forms."""

import re
from functools import partial
from typing import Any, Final

from django import forms
from django.http import HttpRequest, QueryDict
from django.utils import timezone
from django.utils.text import capfirst
from django.utils.translation import gettext_lazy as _

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.visible import get_endpoint
from ..actions.endpoints.keys import get_current_schemes, load_active_keys
from ..core.addresses.pasted import convert_address
from ..core.validation import InvalidValue
from ..destinations.kinds import get_broker
from ..exceptions import InvalidRequest
from ..models import Endpoint
from ..pages.endpoint_form.base import Fields, Section, Values
from ..pages.endpoint_form.basics import DestinationSection
from ..pages.endpoint_form.credentials import CLOUD_KINDS, CertificatesSection, LoginSection, RoleSection
from ..pages.endpoint_form.delivery import (
    FormatSection,
    SigningField,
    SigningSection,
    build_keep_secret_field,
    build_secret_field,
)
from ..pages.endpoint_form.events import EventsSection
from ..pages.endpoint_form.filters import PREVIEW_PARAMETER
from ..pages.endpoint_form.form import ADVANCED_SECTIONS, BASIC_SECTIONS, SWITCH_PARAMETER, EndpointForm
from ..pages.endpoint_form.merging import FINGERPRINTS_FIELD, MergingForm
from ..pages.endpoint_form.offer import get_portal_offer
from ..pages.endpoint_form.retries import RetriesSection
from ..pages.forms import TimestampField, TrimMixin
from ..pages.texts import translated
from .destination_types import TYPE_FIELD, TypedLoginSection, TypeSection, get_destination_types, move_login
from .drafts import pop_draft
from .duplicates import ORIGINAL_FIELD, DuplicateSection, apply_restrictions, build_draft

_RARE_SECTIONS: Final = (CertificatesSection, FormatSection, SigningSection, RetriesSection)
_BROKER_SECTIONS: Final = (LoginSection, RoleSection)
# A URL that has a queue's or project's name in place of the provider's host.
_NAME_AS_HOST: Final = re.compile(r"\w+://[\w-]+(?:[/?]|\Z)")
_HTTP_OPTIONS: Final = {"basic", "bearer", "oauth", "batch"}


class CustomerEndpointForm(EndpointForm):
    """The endpoint form with the common options first.

    Args:
        type_name: The initial destination type, which submitted input overrides.
        original: The endpoint that the new one is a copy of.
    """

    basic_section_classes = (DuplicateSection, TypeSection, *BASIC_SECTIONS)
    advanced_section_classes = tuple(cls for cls in ADVANCED_SECTIONS if cls not in _RARE_SECTIONS)
    rare_section_classes = _RARE_SECTIONS
    # A customer usually changes the URL to fix the deliveries that are being retried.
    retargets_by_default = True

    def __init__(
        self, data: QueryDict | None, *, type_name: str = "", original: Endpoint | None = None, **kwargs: Any
    ) -> None:
        self.original = original
        if submitted := data or kwargs.get("draft"):
            type_name = submitted.get(SWITCH_PARAMETER, submitted.get(TYPE_FIELD, ""))
        self.destination_types = get_destination_types()
        self.chosen_type = self.destination_types.get(type_name)
        self.is_aws = bool(self.chosen_type and getattr(self.chosen_type.broker, "supports_roles", False))
        if self.chosen_type and data:
            data = move_login(data)
        # An existing endpoint keeps all fields, because its URL can change to any other type.
        if self.chosen_type and kwargs.get("instance") is None:
            self.broker = self.chosen_type.broker
            credentials = (TypedLoginSection, RoleSection) if self.is_aws else (TypedLoginSection,)
            self.basic_section_classes = (
                DuplicateSection,
                TypeSection,
                DestinationSection,
                *credentials,
                EventsSection,
            )
            self.advanced_section_classes = tuple(
                cls for cls in self.advanced_section_classes if cls not in _BROKER_SECTIONS
            )
            kwargs["options"] = set(kwargs["options"]) - _HTTP_OPTIONS
            if self.chosen_type.kind in CLOUD_KINDS:
                kwargs["options"].discard("certificates")
        super().__init__(data, **kwargs)
        self.initial[TYPE_FIELD] = type_name if self.chosen_type else ""
        for section in self.sections:
            if isinstance(section, DuplicateSection) and not self.is_bound:
                self.restored_fields = section.list_notable_fields()
        chosen = self.chosen_type
        if chosen and chosen.broker is self.broker and not self.is_pull:
            field = self.fields["url"]
            field.label = _("Address")
            # The settings do not convert every kind of address, so their example is a URL.
            example = convert_address(chosen.kind, chosen.example) if self.instance else chosen.example
            field.help_text = _("Example: {address}").format(address=example)

    def is_listed(self, section: Section[Endpoint]) -> bool:
        """Hide the broker credentials of a new HTTPS endpoint. A project's template can still show them."""
        is_unused = not (self.instance or section.is_submitted or get_broker(self.data.get("url", "")))
        if self.destination_types and isinstance(section, _BROKER_SECTIONS) and is_unused:
            return False
        return super().is_listed(section)

    def clean_url(self) -> str:
        """Convert an address of the chosen type to its URL."""
        text: str = self.cleaned_data["url"]
        chosen = self.chosen_type
        if chosen is None:
            return text
        # An existing endpoint can move to any server or type, so only the provider's own URL is converted.
        if self.instance and "://" in text and not text.startswith(f"https://{chosen.kind}."):
            return text
        try:
            url = convert_address(chosen.kind, text)
        except InvalidValue as error:
            raise forms.ValidationError(capfirst(translated(error.message))) from None
        if get_broker(url) is not chosen.broker or (chosen.kind in CLOUD_KINDS and _NAME_AS_HOST.match(url)):
            raise forms.ValidationError(_("This is not an address for {type}.").format(type=chosen.label))
        return url

    @property
    def requires_events(self) -> bool:
        """Whether the user is saving the form, rather than checking the URL or previewing a filter."""
        return "check" not in self.data and PREVIEW_PARAMETER not in self.data

    @property
    def previous_endpoint(self) -> Endpoint | None:
        """The endpoint whose format the form has shown."""
        return self.instance or (self.original if "format" in self.fields else None)

    def values(self) -> Values:
        """Return the action's arguments. A copy also gets the restrictions that the form has not shown."""
        values = super().values()
        if self.original is not None:
            apply_restrictions(self.actor, self.original, self.fields.keys() & self.data.keys(), values)
        return values


class SettingsForm(MergingForm[Endpoint], CustomerEndpointForm):
    """The form for an existing endpoint."""


def build_settings_form(request: HttpRequest, actor: Actor, endpoint: Endpoint) -> SettingsForm:
    """Return the form that edits an endpoint, with the options that the project offers."""
    return SettingsForm(
        request.POST or None,
        actor=actor,
        options=conf.current().PORTAL_OPTIONS,
        offer=get_portal_offer(),
        instance=endpoint,
        draft=pop_draft(request),
        type_name=endpoint.kind,
        focus=request.GET.get("field", ""),
    )


def build_endpoint_form(request: HttpRequest, actor: Actor) -> CustomerEndpointForm:
    """Return the form that adds or duplicates an endpoint, with the options that the project offers.

    Raises:
        InvalidRequest: The original of a copy has expired.
        NotFound: The original of a copy does not exist for the actor.
    """
    build_form = partial(
        CustomerEndpointForm, actor=actor, options=conf.current().PORTAL_OPTIONS, offer=get_portal_offer()
    )
    draft = pop_draft(request)
    original = _find_original(request, actor, draft)
    if original and not request.POST:
        source = build_form(None, instance=original)
        blank = build_form(None, type_name=original.kind, wants_pull=original.pull)
        copied = build_draft(source, blank, original)
        if draft is None or draft.get(ORIGINAL_FIELD) != original.public_id:
            draft = copied
            draft.update({"pull": "1"} if original.pull else {TYPE_FIELD: original.kind})
        else:  # A draft omits long values.
            draft = draft.copy()
            for name in ("filter", "channels"):
                draft.setdefault(name, copied.get(name, ""))
    return build_form(
        request.POST or None,
        original=original,
        draft=draft,
        type_name=request.GET.get(TYPE_FIELD, ""),
        wants_pull="pull" in request.GET,
        focus=request.GET.get("field", ""),
    )


def _find_original(request: HttpRequest, actor: Actor, draft: QueryDict | None) -> Endpoint | None:
    values = request.POST or (request.GET if ORIGINAL_FIELD in request.GET else draft) or QueryDict()
    if ORIGINAL_FIELD not in values:
        return None
    original = get_endpoint(actor, values.get(ORIGINAL_FIELD, ""))
    if original.expires_at is not None and original.expires_at <= timezone.now():
        raise InvalidRequest([("expires_at", "has passed")])
    return original


class _SchemesSection(Section[Endpoint]):
    """The signature schemes that apply after a rotation."""

    def get_fields(self) -> Fields:
        """Return the field, if the project offers it."""
        if "signing" not in conf.current().PORTAL_OPTIONS:
            return {}
        self._schemes = list(get_current_schemes(load_active_keys(self.edited)))
        field = SigningField(_("Requests also carry the previous signatures until the old secret expires."))
        field.restrict(get_portal_offer().restrict_to(get_broker(self.edited.url)).schemes, self._schemes)
        return {"signing": field}

    def get_initial(self) -> Values:
        """Return the current schemes."""
        return {"signing": self._schemes}


class RotateForm(MergingForm[Endpoint]):
    """The options of a secret rotation. `overlap` is the number of hours until the old secret expires."""

    basic_section_classes = (_SchemesSection,)

    overlap = forms.TypedChoiceField(
        label=_("Expire the old secret"),
        choices=[(hours, hours) for hours in (24, 168, 0)],
        coerce=int,
        initial="24",
    )

    def __init__(self, data: QueryDict | None, **kwargs: Any) -> None:
        super().__init__(data, **kwargs)
        if self.sections:
            self.fields |= {"keep_secret": build_keep_secret_field(), "secret": build_secret_field()}
            self.fields["secret"].widget.attrs.setdefault("class", "wh-input")

    def clean(self) -> dict[str, Any]:
        """Validate `keep_secret` here, because the action's error message would use the API's field names."""
        data = super().clean()
        if data.get("keep_secret") and (data.get("secret") or not data.get("signing")):
            message = _("To keep the current secret, select at least one scheme and do not enter a secret.")
            self.add_error("keep_secret", message)
        return data

    def values(self) -> Values:
        """Return the arguments of `rotate_secret()`."""
        values = {name: value for name, value in self.cleaned_data.items() if name != FINGERPRINTS_FIELD}
        return {"overlap_hours": values.pop("overlap"), **values}


class SinceForm(TrimMixin, forms.Form):
    """The start time of a recovery."""

    since = TimestampField(label=_("Since"))
