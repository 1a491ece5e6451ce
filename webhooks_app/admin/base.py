"""What every page of this admin shares: the delivery database, indexed searches and lists of bounded cost."""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, ClassVar

from django.apps import apps
from django.contrib import admin, messages
from django.contrib.admin import ShowFacets
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.views.main import ORDER_VAR, ChangeList
from django.core.exceptions import ValidationError
from django.core.paginator import Paginator
from django.db import connections
from django.db.models import Q, QuerySet
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import URLPattern
from django.utils.http import url_has_allowed_host_and_scheme
from django.utils.module_loading import import_string
from django.utils.text import capfirst
from django.views.decorators.debug import sensitive_post_parameters, sensitive_variables

from .. import conf
from ..actions.access.actor import APP, VIEW_EVENT, Actor
from ..actions.access.actor import staff_actor as actor_of
from ..core.trimming import trim
from ..core.untrusted import printable
from ..exceptions import ActionError
from ..models import Attempt
from ..pages import texts
from . import display

if TYPE_CHECKING or not apps.is_installed("unfold"):
    ModelAdmin = admin.ModelAdmin
else:  # its pages need a class of its own
    ModelAdmin = import_string("unfold.admin.ModelAdmin")

# A thousand pages; older rows are found by searching.
COUNT_CAP = 100_000
# A column without an index is filtered among this many of the newest rows that the search found.
RECENT = 50_000
# A shorter beginning would match too many rows.
MIN_PREFIX, MIN_ID = 6, 14


def staff_actor(request: HttpRequest) -> Actor:
    """Return the staff member as an actor; the page has already checked Django's permissions."""
    return actor_of(request.user, request_id=getattr(request, "request_id", ""))


def named_endpoint(request: HttpRequest, row: Any) -> Any:
    """Return the endpoint of a row for its name: None for who may not see it, or when it is gone."""
    return getattr(row, "endpoint", None) if request.user.has_perm("webhooks_app.view_endpoint") else None


def may_read_events(request: HttpRequest) -> bool:
    """Whether the person may see the content of events."""
    return f"{APP}.{VIEW_EVENT}" in staff_actor(request).permissions


def starting_with(field: str, term: str) -> Q:
    """Match values that start with the term, or equal it when it is short.

    Our own ids begin with their time: so many characters are one moment, fewer are a large part of the table.
    """
    least = MIN_ID if term.startswith("evt_") else MIN_PREFIX
    return Q(**{field if len(term) < least else f"{field}__startswith": term})


def selected(request: HttpRequest, rows: QuerySet[Any], most: int) -> list[Any]:
    """Return the selected rows; none, and an error message, when there are more than `most`."""
    found = list(rows.order_by("pk")[: most + 1])
    if len(found) > most:
        messages.error(request, f"Select at most {most}.")
        return []
    return found


def run_for_each(request: HttpRequest, rows: Sequence[Any], act: Callable[[Actor, Any], object]) -> None:
    """Run an action on each row; show the text or attempt that it returns, or why it was refused."""
    actor, done = staff_actor(request), 0
    for row in rows:
        name = f"{row._meta.verbose_name} {row}"
        try:
            result = act(actor, row)
        except ActionError as error:
            messages.error(request, f"{name}: {error.told}")
        else:
            if isinstance(result, Attempt):
                tell_attempt(request, f"{name}:", result)
                continue
            done += 1
            if isinstance(result, str):
                messages.info(request, f"{name}: {result}")
    if done:
        messages.success(request, f"{done} done.")


def tell_attempt(request: HttpRequest, begins: str, attempt: Attempt) -> None:
    """Say how a request ended that somebody asked for."""
    is_well = attempt.status == Attempt.Status.SUCCEEDED
    tell = messages.success if is_well else messages.error
    tell(request, f"{begins} {display.outcome(attempt)}.")


class CappedPaginator(Paginator):  # type: ignore[type-arg]
    """Counts up to COUNT_CAP, so that a page costs the same however many rows there are."""

    @cached_property
    def count(self) -> int:
        """Number of rows, at most COUNT_CAP."""
        rows: Any = self.object_list
        return int(rows.order_by()[:COUNT_CAP].count())


class ConditionFilter(admin.SimpleListFilter):
    """Filters by one of several conditions; `otherwise` applies when none is chosen."""

    conditions: Mapping[str, Q]
    otherwise = Q()

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        """Return the names of the conditions."""
        return [(name, name.replace("_", " ")) for name in self.conditions]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        """Return the rows that meet the chosen condition."""
        return queryset.filter(self.conditions.get(self.value() or "", self.otherwise))


class RecentFilter(admin.SimpleListFilter):
    """Filters by a column without an index; BoundedChangeList applies it to the newest rows."""

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        """Return all rows: Django filters before it searches, and this filter has to come last."""
        return queryset

    def recent(self) -> int:
        """Return how many of the newest rows to look through."""
        return RECENT

    def condition(self) -> Q:
        """Return what the rows must meet; nothing unless one of the choices is made."""
        known = self.value() in dict(self.lookup_choices)
        return Q(**{str(self.parameter_name): self.value()}) if known else Q()


def recent_filter(field: str, choices: Collection[tuple[str, Any]]) -> type[RecentFilter]:
    """Return a RecentFilter class for a column and its choices (pairs of value and label)."""

    class FieldFilter(RecentFilter):
        title = f"{field.replace('_', ' ')} (newest {RECENT:,})"
        parameter_name = field

        def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, Any]]:
            """Return the choices."""
            return list(choices)

    return FieldFilter


def make_printable(row: Any) -> Any:
    """Escape what does not print in a row that is only shown; a direction mark turns texts around."""
    for field in row._meta.concrete_fields:
        value = row.__dict__.get(field.attname)
        if isinstance(value, str) and not field.primary_key:
            row.__dict__[field.attname] = printable(value)
    return row


class BoundedChangeList(ChangeList):
    """A list that searches by index first, then applies the RecentFilters to the newest rows found.

    `looked_through` is how many, when there are more.
    """

    looked_through: int | None = None

    def get_results(self, request: HttpRequest) -> None:
        """Read the rows of the page."""
        super().get_results(request)
        self.result_list = [make_printable(row) for row in self.result_list]

    def get_ordering(self, request: HttpRequest, queryset: QuerySet[Any]) -> list[Any]:
        """Return the order of the list, whatever the URL asks for: any other would sort the whole table."""
        self.params.pop(ORDER_VAR, None)
        return super().get_ordering(request, queryset)

    def get_queryset(self, request: HttpRequest, exclude_parameters: Any = None) -> QuerySet[Any]:
        """Return the rows that are searched and filtered for."""
        rows = super().get_queryset(request, exclude_parameters)
        condition = Q()
        for each in self.filter_specs:
            condition &= each.condition() if isinstance(each, RecentFilter) else Q()
        if not condition:
            return rows
        # A range: for a sliced subquery, planners read the whole table.
        newest = str(rows.query.order_by[0])
        column = newest.lstrip("-")
        recent = min(each.recent() for each in self.filter_specs if isinstance(each, RecentFilter))
        edge = list(rows.order_by(newest).values_list(column, flat=True)[recent - 1 : recent])
        if edge:
            self.looked_through = recent
            condition &= Q(**{f"{column}__gte": edge[0]})
        return rows.filter(condition)


class WebhooksAdmin(ModelAdmin):  # type: ignore[type-arg]
    """A model in the delivery database, with any number of rows."""

    paginator = CappedPaginator
    show_full_result_count = False
    show_facets = ShowFacets.NEVER
    sortable_by = ()
    ordering = ("-pk",)
    list_per_page = 50
    list_max_show_all = 0
    # A join would hide rows whose endpoint or event has been pruned.
    list_select_related = ()
    # Shows the search box; `search` does the searching.
    search_fields = ("pk",)

    # Whether its table is seldom needed: the overview links to it, menus leave it out.
    is_rare = False

    class Media:
        css = {"all": ["webhooks_app/admin.css"]}

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Return what the person may do, nothing for a menu that is to leave the table out."""
        has_overview = request.user.has_perm(f"{APP}.view_endpoint")
        return {} if self.is_rare and has_overview else super().get_model_perms(request)

    @property
    def urls(self) -> list[URLPattern]:
        """Return the pages, kept out of ATOMIC_REQUESTS: actions hold their own, short transactions.

        Some look a host up or send a request, which takes seconds; what they sent is not to be undone.
        What people type, secret headers among it, is left out of the error reports that Django mails.
        """
        patterns: list[URLPattern] = self.get_urls()
        for pattern in patterns:
            pattern.callback = sensitive_variables()(sensitive_post_parameters()(pattern.callback))
            pattern.callback._non_atomic_requests = set(connections)  # type: ignore[attr-defined]
        return patterns

    def alias(self, request: HttpRequest) -> str:
        """Return the database to read."""
        return conf.current().DATABASE

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Return the rows of that database."""
        return super().get_queryset(request).using(self.alias(request))

    def get_object(self, request: HttpRequest, object_id: str, from_field: str | None = None) -> Any:
        """Return the row or None. Raises Http404 for a NUL, which PostgreSQL cannot compare."""
        if "\x00" in object_id:
            raise Http404("There is no such object.")
        return super().get_object(request, object_id, from_field)

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[BoundedChangeList]:
        """Return the bounded list."""
        return BoundedChangeList

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> HttpResponse:
        """Show the list or run an action; selected values that cannot be keys are ignored."""
        if ACTION_CHECKBOX_NAME in request.POST:
            posted = request.POST.copy()
            keys = [each for each in posted.getlist(ACTION_CHECKBOX_NAME) if self._is_key(each)]
            posted.setlist(ACTION_CHECKBOX_NAME, keys)
            request.POST = posted  # type: ignore[assignment]
        title = str(self.opts.verbose_name_plural)
        return super().changelist_view(request, {"title": capfirst(title), **(extra_context or {})})

    def response_action(  # type: ignore[override]
        self, request: HttpRequest, queryset: QuerySet[Any]
    ) -> HttpResponse | None:
        """Run an action; whoever pressed its button on another page of this site goes back there."""
        response: HttpResponse | None = super().response_action(request, queryset)
        place, here = request.POST.get("next", ""), {request.get_host()}
        if response is None or not url_has_allowed_host_and_scheme(place, here, request.is_secure()):
            return response
        return HttpResponseRedirect(place)

    def _is_key(self, given: str) -> bool:
        try:
            self.opts.pk.clean(given, None)
        except ValidationError:
            return False
        return "\x00" not in given

    def lookup_allowed(self, lookup: str, value: str, request: HttpRequest | None = None) -> bool:
        """Allow the list's own filters only: others could read whole tables or guess hashes."""
        return lookup in {getattr(each, "parameter_name", each) for each in self.list_filter}

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], search_term: str
    ) -> tuple[QuerySet[Any], bool]:
        """Search by `search`, which never finds a row twice."""
        term = trim(search_term)
        return (self.search(queryset, term) if term else queryset), False

    def search(self, queryset: QuerySet[Any], term: str) -> QuerySet[Any]:
        """Return the rows that a term finds; every look-up needs an index."""
        return queryset.filter(public_id=term)


class EvidenceAdmin(WebhooksAdmin):
    """Rows that cannot be added, changed or deleted; some have actions, which take the permission `manage`.

    Fields in `payload_fields` reveal payloads, and take the permission to view events.
    """

    payload_fields: ClassVar[Sequence[str]] = ()

    def get_object(self, request: HttpRequest, object_id: str, from_field: str | None = None) -> Any:
        """Return the row, fit to be shown, or None."""
        row = super().get_object(request, object_id, from_field)
        return row and make_printable(row)

    def get_fields(self, request: HttpRequest, obj: Any = None) -> Any:
        """Return the fields that the person may see; some stand beside others in one line."""
        fields = super().get_fields(request, obj)
        if may_read_events(request):
            return fields
        lines = [(line,) if isinstance(line, str) else line for line in fields]
        shown = [tuple(name for name in line if name not in self.payload_fields) for line in lines]
        return [line for line in shown if line]

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Refuse."""
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Refuse."""
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Refuse."""
        return False

    def has_manage_permission(self, request: HttpRequest) -> bool:
        """Allow it to those who may change endpoints."""
        return request.user.has_perm(f"{APP}.change_endpoint")

    @admin.display(description="webhook")
    def endpoint_link(self, row: Any) -> str:
        """Return a link to the row's endpoint, unless it has none or that has been pruned."""
        endpoint = getattr(row, "endpoint", None)
        return (
            display.link(self.admin_site, "endpoint", endpoint.pk, endpoint.public_id)
            if endpoint
            else texts.NOTHING
        )
