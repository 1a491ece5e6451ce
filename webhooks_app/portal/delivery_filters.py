"""The search box and the filters of the delivery list."""

from collections.abc import Sequence

from django import forms
from django.db.models import Q
from django.utils.translation import gettext_lazy as _

from ..actions.access.actor import Actor
from ..actions.access.visible import get_endpoint, visible_endpoints
from ..actions.deliveries.listing import DeliverySelection
from ..core.text.search import MAX_SEARCH_LENGTH
from ..models import Attempt, Endpoint
from ..pages.deliveries import STATUS_LABELS, build_status_filter
from ..pages.forms import TimestampField
from ..pages.periods import PeriodForm, build_type_field
from ..pages.texts import translated


class DeliveryFilterForm(PeriodForm):
    """The query parameters of the delivery list and its exports."""

    q = forms.CharField(label=_("Search"), required=False, max_length=MAX_SEARCH_LENGTH)
    webhook = forms.CharField(label=_("Endpoint"), required=False)
    type = build_type_field()
    state = forms.ChoiceField(label=_("Status"), required=False, choices=STATUS_LABELS)
    # The Activity tab links to this filter, because a delivery can fail days after it was created.
    finished_since = TimestampField(label=_("Finished since"), required=False)

    # Why the result of the search may be incomplete. `select()` sets this attribute.
    warnings: Sequence[str] = ()
    # The attempt of a test event that the search found. `select()` also sets this attribute.
    test_attempt: Attempt | None = None

    def select(self, actor: Actor, endpoint: Endpoint | None = None) -> DeliverySelection:
        """Return the actor's deliveries that match the filters.

        The form must be valid. `endpoint` is one of the actor's endpoints, and replaces the `webhook` filter.
        Raise NotFound if the `webhook` filter names an unknown endpoint.
        """
        values = self.cleaned_data
        endpoint = endpoint or (get_endpoint(actor, values["webhook"]) if values["webhook"] else None)
        finished = Q(finished_at__gte=values["finished_since"]) if values["finished_since"] else Q()
        selection = DeliverySelection(
            endpoints=visible_endpoints(actor),
            endpoint_id=endpoint.pk if endpoint else None,
            condition=build_status_filter(values["state"]) & finished,
            since=values["since"],
            until=values["until"],
            is_dead=values["state"] in {"failed", "cancelled"},
        )
        selection = selection.filter_type(values["type"]).search(actor, values["q"])
        self.warnings = [translated(warning) for warning in selection.warnings]
        self.test_attempt = selection.test_attempt
        return selection
