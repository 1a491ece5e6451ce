"""The section for an endpoint's URL and description."""

from typing import TYPE_CHECKING

from django import forms
from django.utils.translation import gettext as _

from ... import conf
from ...actions.access.actor import may_read_query_strings
from ...core.http.queries import mask_query
from ...models import Endpoint
from .base import Fields, Section, Values
from .fields import PublicTextField, SecretField, TextField
from .secrets import has_secret_url

if TYPE_CHECKING:
    from .form import EndpointForm


class DestinationSection(Section[Endpoint]):
    """The URL and the description."""

    form: EndpointForm
    template_name = "webhooks_app/forms/destination.html"

    def get_fields(self) -> Fields:
        """Return the fields."""
        description = TextField(_("Description (optional)"), max_length=500)
        if self.form.is_pull:
            return {"description": description}
        help_text = (
            _("A public URL that starts with https://, or the URL of a queue or broker")
            if conf.current().DESTINATIONS
            else _("A public URL that starts with https://")
        )
        # An input of the type "url" would reject broker URLs that list several hosts.
        widget = forms.TextInput(
            {"inputmode": "url", "aria-describedby": "url-note", "dir": "ltr", "placeholder": "https://"}
        )
        help_text += ". " + _("Slack, Microsoft Teams and Discord webhook URLs also work.")
        if broker := self.form.broker:
            help_text = _("A URL that starts with {scheme}").format(scheme=f"{next(iter(broker.ports))}://")
            del widget.attrs["placeholder"]
        # A chat service's URL is a credential, so it is not displayed again after a submission.
        field_class = SecretField if has_secret_url(self.form.data) else PublicTextField
        return {
            "url": field_class(_("Endpoint URL"), help_text, required=True, widget=widget),
            "description": description,
        }

    def get_initial(self) -> Values:
        """Return the saved values. A user who may only view the form gets no query string."""
        initial = super().get_initial()
        if "url" in initial and not may_read_query_strings(self.form.actor):
            initial["url"] = mask_query(initial["url"])
        return initial
