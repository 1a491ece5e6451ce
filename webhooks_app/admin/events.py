"""Events, and the outbox entries that become events."""

from typing import Any
from urllib.parse import parse_qs

from django.contrib import admin, messages
from django.db.models import Q, QuerySet
from django.http import HttpRequest

from .. import conf
from ..actions.retention.erase_outbox import release_entries
from ..core.trimming import trim
from ..core.untrusted import printable
from ..db import transactions
from ..db.keyset import newest_of_each
from ..models import Event, OutboxEntry
from ..pages import texts
from ..pipeline.send import read_payloads
from ..tenancy import find_tenants, names_of
from . import display
from .base import RECENT, ConditionFilter, EvidenceAdmin, staff_actor, starting_with

OWNERS = {"tenant:": "tenant_id", "partner:": "partner_id"}
MAX_RELEASED = 1_000
MAX_SEARCHED_TYPES = 100
# Customers that a name finds, and events that a search finds in each of its ways.
MOST_TENANTS, OF_EACH = 10, 250


def _matching_types(term: str) -> Q:
    """Match an event type, a pattern such as `order.*`, or a comma-separated list of them."""
    condition = Q()
    for name in map(trim, term.split(",", MAX_SEARCHED_TYPES)):
        condition |= Q(type__startswith=name[:-1]) if name.endswith("*") else Q(type=name)
    return condition


def find_events(rows: QuerySet[Event], term: str) -> QuerySet[Event]:
    """Find events by what people say on the phone: a recent type, an id, an order, a customer.

    The newest of each kind together: customers choose types and subjects, and one that is called like another
    customer or order must not hide it. "Order 4711" finds the subject 4711 as well.
    """
    edge = next(iter(rows.order_by("-pk").values_list("pk", flat=True)[RECENT - 1 : RECENT]), 0)
    typed = rows.filter(_matching_types(term), pk__gte=edge).order_by("-pk")
    called = rows.filter(starting_with("public_id", term)).order_by("-public_id")  # as their index has them
    found = {pk for kind in (typed, called) for pk in kind.values_list("pk", flat=True)[:OF_EACH]}
    # Of each label the exact one first: an id that begins alike may be a busier customer's.
    for key, column, choices in (
        ("id", "subject", ([term], [term.rpartition(" ")[2]])),
        ("occurred_at", "tenant_id", ([term], find_tenants(rows.db, term, MOST_TENANTS))),
    ):
        for values in choices:
            newest, _ = newest_of_each(rows.db, Event, {column: values}, key=key, last=None, count=OF_EACH)
            found |= {pk for _, pk in newest[:OF_EACH]}
            if newest:
                break
    return rows.filter(pk__in=found)


class EventAdmin(EvidenceAdmin):
    """One event, with the body that every attempt sends."""

    change_list_template = "admin/webhooks_app/event_change_list.html"
    search_help_text = "Order, customer or event type"
    fields = (
        ("public_id", "type", "subject"),
        ("tenant_id", "partner_id", "identity_id", "environment"),
        ("owner", "sequence"),
        ("occurred_at", "recorded_at", "expires_at", "fanned_out_at"),
        ("original_link", "deliveries_link"),
        "body_shown",
    )

    def get_queryset(self, request: HttpRequest) -> QuerySet[Event]:
        """Return the rows without their bodies, which `body_shown` reads."""
        return super().get_queryset(request).defer("body")

    def search(self, queryset: QuerySet[Event], term: str) -> QuerySet[Event]:
        """Return the events of a tenant or partner, or those that a term finds."""
        for prefix, column in OWNERS.items():
            if term.startswith(prefix):
                found = queryset.filter(**{column: term.removeprefix(prefix)})
                # As the index that finds them does.
                return found.order_by("-occurred_at", "-pk")
        return find_events(queryset, term)

    def get_changelist_instance(self, request: HttpRequest) -> Any:
        """Return the list, with what people call the customer of each event."""
        changelist: Any = super().get_changelist_instance(request)
        changelist.now = transactions.db_now(self.alias(request))
        is_searched = changelist.query and not changelist.query.startswith(tuple(OWNERS))
        if is_searched and changelist.result_count >= OF_EACH:  # there may be more
            changelist.looked_through = changelist.result_count
        events = changelist.result_list
        names = names_of({each.tenant_id for each in events if each.tenant_id is not None})
        customers = [names.get(each.tenant_id) or each.tenant_id or each.partner_id or "" for each in events]
        changelist.rows = [
            {"event": event, "customer": printable(str(customer))}
            for event, customer in zip(events, customers, strict=True)
        ]
        return changelist

    @admin.display(description="owner")
    def owner(self, event: Event) -> str:
        """Return kind and id of the owner whose events are numbered."""
        return f"{event.owner_kind}/{event.owner_id}" if event.owner_id is not None else texts.NOTHING

    @admin.display(description="copy of")
    def original_link(self, event: Event) -> str:
        """Return a link to the event that it copies, unless that has been pruned."""
        events = Event.objects.using(conf.current().DATABASE).only("public_id")
        original = events.filter(pk=event.replay_of).first() if event.replay_of else None
        return (
            display.link(self.admin_site, "event", original.pk, original.public_id)
            if original
            else texts.NOTHING
        )

    @admin.display(description="deliveries")
    def deliveries_link(self, event: Event) -> str:
        """Return a link to the event's deliveries."""
        return display.search_link(self.admin_site, "delivery", event.public_id, "deliveries of this event")

    @admin.display(description="body")
    def body_shown(self, event: Event) -> str:
        """Return the body, unless its outbox no longer has it."""
        payload = read_payloads(conf.current().DATABASE, [event.pk]).get(event.pk)
        return texts.pre(payload.body if payload else None)


class DatabaseFilter(admin.SimpleListFilter):
    """Chooses one of several outbox databases."""

    title = "database"
    parameter_name = "database"

    def lookups(self, request: HttpRequest, model_admin: object) -> list[tuple[str, str]]:
        """Return the databases of the setting OUTBOX_DATABASES."""
        return [(alias, alias) for alias in conf.current().OUTBOX_DATABASES]

    def queryset(self, request: HttpRequest, queryset: QuerySet[OutboxEntry]) -> QuerySet[OutboxEntry]:
        """Return all rows: OutboxEntryAdmin.alias has already chosen the database."""
        return queryset


class ProgressFilter(ConditionFilter):
    """Filters by progress. Dispatched entries are no choice: they have no index."""

    title = "progress"
    parameter_name = "progress"
    conditions = {
        "waiting": Q(dispatched_at__isnull=True, set_aside_at__isnull=True),
        "set_aside": Q(set_aside_at__isnull=False),
    }


class OutboxEntryAdmin(EvidenceAdmin):
    """One emitted event that waits for the fan-out, has been dispatched, or was set aside after failures."""

    is_rare = True
    list_display = (
        "event_id",
        "type",
        "tenant_id",
        "recorded_at",
        "dispatched_at",
        "failures",
        "set_aside_at",
    )
    list_filter = (ProgressFilter, DatabaseFilter)
    actions = ("release_selected",)
    search_help_text = "Id of an event or its beginning."
    fields = (
        ("event_id", "type", "subject"),
        ("tenant_id", "identity_id", "environment"),
        ("owner_kind", "owner_id", "sequence"),
        ("occurred_at", "recorded_at", "expires_at"),
        ("dispatched_at", "failures", "set_aside_at"),
        "body_shown",
    )
    payload_fields = ("body_shown", "subject", "identity_id", "owner_kind", "owner_id")

    def alias(self, request: HttpRequest) -> str:
        """Return the database that was chosen in the list, also for a row's page."""
        carried = parse_qs(request.GET.get("_changelist_filters", "")).get("database", [""])[0]
        wanted = request.GET.get("database", carried)
        known = conf.current().OUTBOX_DATABASES
        return wanted if wanted in known else known[0]

    def get_queryset(self, request: HttpRequest) -> QuerySet[OutboxEntry]:
        """Return the rows without their bodies, which only a row's page reads."""
        return super().get_queryset(request).defer("body")

    def search(self, queryset: QuerySet[OutboxEntry], term: str) -> QuerySet[OutboxEntry]:
        """Return the entries whose event id starts with the term."""
        return queryset.filter(starting_with("event_id", term))

    @admin.display(description="body")
    def body_shown(self, entry: OutboxEntry) -> str:
        """Return the body that every attempt sends."""
        return texts.pre(entry.body)

    @admin.action(description="Retry the fan-out of entries that were set aside", permissions=["manage"])
    def release_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Let the selected entries that were set aside wait for the fan-out again."""
        ids = list(queryset.order_by("pk").values_list("pk", flat=True)[:MAX_RELEASED])
        released = release_entries(staff_actor(request), outbox_alias=self.alias(request), ids=ids)
        messages.success(request, f"Entries that wait for the fan-out again: {released} of {len(ids)}.")
