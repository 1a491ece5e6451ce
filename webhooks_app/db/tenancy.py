"""Look up a tenant's partner, suspension, retention period and rate, in the models or the TENANCY class.

A tenant is one of the project's customers, and a partner is a reseller that manages several tenants.

A TENANCY class with these three methods replaces the Tenant model. Its instance is called the backend:

    partner_of(tenant_id) -> str | None
    is_suspended(tenant_id, partner_id) -> bool
    retention_days(tenant_id) -> int | None

A backend can also replace the rate in the Tenant model:

    rate_limit_of(tenant_id) -> Mapping[str, float | Decimal | None] | None

Two more methods let staff users see and search for names instead of IDs. A class can have only these:

    names_of(tenant_ids) -> Mapping[str, str]
    find_tenants(text) -> Iterable[str]
"""

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache
from itertools import islice
from typing import Any

from django.db.models import Exists, OuterRef, Q, QuerySet
from django.utils.module_loading import import_string

from ..conf import current
from ..core.ids import describe_ambiguous_id, stringify_id
from ..core.retries.rate import Rate, parse_rate_columns
from ..core.validation import InvalidValue
from ..exceptions import Conflict
from ..models import Endpoint, Partner, Tenant
from ..models.endpoint import mark_namesakes
from ..runtime.logs import LogLimiter
from .callbacks import savepoint_if_atomic
from .transactions import Tx, open_cursor

logger = logging.getLogger("webhooks_app.pipeline")

BACKEND_METHODS = ("partner_of", "is_suspended", "retention_days")
RATE_METHOD = "rate_limit_of"
NAMING_METHODS = ("names_of", "find_tenants")
_BACKEND_ERROR_NOTE = 'Raised by the class in WEBHOOKS["TENANCY"].'
# The retention period that is used when a tenant's period cannot be looked up. It is so long that none of the
# tenant's data expires or is deleted.
UNKNOWN_RETENTION_DAYS = 15_000
# This is enough to isolate two or three rejected IDs in a list of 100.
_MAX_NAME_SPLITS = 16
_error_log = LogLimiter()


class InvalidTenantRate(InvalidValue):
    """The TENANCY class returned an invalid rate."""


def has_tenancy_backend() -> bool:
    """Return whether there is a TENANCY class that does more than name the tenants."""
    path = current().TENANCY
    try:
        return path is not None and not provides_only_names(path)
    except Exception:  # The class cannot be imported. Asking the backend raises that error again.
        return True


@lru_cache(maxsize=4)
def provides_only_names(path: str) -> bool:
    """Return whether the class at `path` names tenants, and has none of the backend's methods."""
    tenancy_class = import_string(path)
    has_names = any(hasattr(tenancy_class, method) for method in NAMING_METHODS)
    return has_names and not any(hasattr(tenancy_class, method) for method in (*BACKEND_METHODS, RATE_METHOD))


def get_tenancy_backend() -> Any:
    """Return the instance of the TENANCY class, or None if the Tenant model is used instead."""
    return _create_backend(current().TENANCY) if has_tenancy_backend() else None


def _get_naming_method(name: str) -> Any:
    return getattr(_create_backend(current().TENANCY), name, None)


@contextmanager
def _use_naming_method(name: str) -> Iterator[Any]:
    """Provide the method, or None. Its result can be lazy, so any error in the block is the class's."""
    try:
        yield _get_naming_method(name)
    except Exception as error:
        _mark_backend_error(error)
        raise


@lru_cache(maxsize=4)
def _create_backend(path: str | None) -> Any:
    if path is None:
        return None
    try:
        return import_string(path)()
    except Exception as error:
        error.add_note(_BACKEND_ERROR_NOTE)
        raise


def _call_backend(backend: Any, method: str, *args: str | None) -> Any:
    """Call a method of the TENANCY class.

    If the method raises an exception, a note is added so that `is_tenancy_backend_error()` recognizes it.
    """
    try:
        return getattr(backend, method)(*args)
    except Exception as error:
        _mark_backend_error(error)
        raise


def _mark_backend_error(error: Exception) -> None:
    if not is_tenancy_backend_error(error):
        error.add_note(_BACKEND_ERROR_NOTE)


def is_tenancy_backend_error(error: Exception) -> bool:
    """Return whether the TENANCY class raised this exception."""
    return _BACKEND_ERROR_NOTE in getattr(error, "__notes__", ())


@contextmanager
def tolerate_tenancy_errors(message: str, *args: object) -> Iterator[None]:
    """Continue after the block if the TENANCY class fails in it, and keep an open transaction usable.

    The pages and alerts that report a failing class must work without it. Each message is logged at most once
    a minute.
    """
    try:
        with nullcontext() if current().TENANCY is None else savepoint_if_atomic(current().DATABASE):
            yield
    except Exception as error:
        if not is_tenancy_backend_error(error):
            raise
        if _error_log.allow(message):
            logger.exception(message, *args)


def ask_backend_for_partner(backend: Any, tenant_id: str) -> str | None:
    """Return the tenant's partner ID from the TENANCY class, converting an integer or UUID to a string."""
    partner = _call_backend(backend, "partner_of", tenant_id)
    if problem := describe_ambiguous_id(partner):
        error = TypeError(f"The result of partner_of() {problem}.")
        _mark_backend_error(error)
        raise error
    return stringify_id(partner)  # type: ignore[return-value]


def is_suspended(tenant_id: str | None, partner_id: str | None) -> bool:
    """Return whether the TENANCY class reports the tenant or partner as suspended.

    This does not check the Tenant and Partner models. Workers check those in the query that claims
    deliveries.
    """
    backend = get_tenancy_backend()
    return (
        backend is not None
        and (tenant_id or partner_id) is not None
        and _call_backend(backend, "is_suspended", tenant_id, partner_id)
    )


def build_suspension_filter() -> Q:
    """Return a filter for the endpoints whose owner the Tenant or Partner model marks as suspended."""
    tenants = _select_suspended_tenants().filter(pk=OuterRef("tenant_id"))
    partners = _select_suspended_partners().filter(pk=OuterRef("partner_id"))
    return Q(Exists(tenants)) | Q(Exists(partners))


def build_bulk_suspension_filter() -> Q:
    """Like `build_suspension_filter()`, but read all suspensions once, which suits thousands of endpoints."""
    tenants = _select_suspended_tenants().values("pk")
    partners = _select_suspended_partners().values("pk")
    # Without the tests for NULL, the negated filter would exclude the endpoints that lack such an owner.
    has_tenant = Q(tenant_id__isnull=False, tenant_id__in=tenants)
    return has_tenant | Q(partner_id__isnull=False, partner_id__in=partners)


def _select_suspended_tenants() -> QuerySet[Tenant]:
    return Tenant.objects.filter(Q(suspended_at__isnull=False) | Q(partner__suspended_at__isnull=False))


def _select_suspended_partners() -> QuerySet[Partner]:
    return Partner.objects.filter(suspended_at__isnull=False)


def check_not_suspended(endpoint: Endpoint) -> None:
    """Raise Conflict (`tenant_suspended`) if the endpoint's tenant or partner is suspended.

    As in the delivery pipeline, both the models and the TENANCY class can suspend an owner.
    """
    tenant_id = endpoint.tenant_id
    partner_id = endpoint.partner_id
    if (
        is_suspended(tenant_id, partner_id)
        or (tenant_id is not None and _select_suspended_tenants().filter(pk=tenant_id).exists())
        or (partner_id is not None and _select_suspended_partners().filter(pk=partner_id).exists())
    ):
        raise Conflict("the endpoint's tenant or partner is suspended", code="tenant_suspended")


def has_left_partner(
    tenant_id: str | None, configuring_partner_id: str | None, stored_partner_id: str | None
) -> bool:
    """Return whether the tenant no longer belongs to the partner that configured the tenant's endpoint.

    The result is False if no partner configured the endpoint. `stored_partner_id` is the tenant's current
    partner according to the Tenant model. It is ignored if there is a TENANCY class.
    """
    if tenant_id is None or configuring_partner_id is None:
        return False
    backend = get_tenancy_backend()
    return configuring_partner_id != (
        stored_partner_id if backend is None else ask_backend_for_partner(backend, tenant_id)
    )


def load_partner_ids(tx: Tx, tenant_ids: Collection[str]) -> dict[str, str]:
    """Return the partner of each tenant that has one."""
    if not tenant_ids:
        return {}
    backend = get_tenancy_backend()
    if backend is not None:
        partners = {tenant_id: ask_backend_for_partner(backend, tenant_id) for tenant_id in tenant_ids}
        return {tenant_id: partner for tenant_id, partner in partners.items() if partner is not None}
    # With a condition on `partner_id`, a reused plan could read that column's whole index.
    query = "SELECT id, partner_id FROM webhooks_app_tenant WHERE id IN %(ids)s"
    return {key: partner for key, partner in tx.query(query, {"ids": tenant_ids}) if partner is not None}


def load_partner_id(tenant_id: str) -> str | None:
    """Return the tenant's partner ID, or None if the tenant is unknown or has no partner."""
    with open_cursor() as tx:
        return load_partner_ids(tx, [tenant_id]).get(tenant_id)


def load_tenant_ids(partner_id: str) -> Iterable[str | None]:
    """Return the partner's tenant IDs. With a TENANCY class, only tenants that have endpoints are found."""
    backend = get_tenancy_backend()
    if backend is None:
        return Tenant.objects.filter(partner_id=partner_id).values_list("pk", flat=True)
    endpoints = Endpoint.objects.filter(tenant_id__isnull=False, deleted_at__isnull=True)
    tenant_ids = endpoints.order_by("tenant_id").values_list("tenant_id", flat=True).distinct()
    with savepoint_if_atomic(current().DATABASE):
        return [
            tenant_id
            for tenant_id in tenant_ids
            if ask_backend_for_partner(backend, str(tenant_id)) == partner_id
        ]


def load_tenant_names(tenant_ids: Collection[str]) -> Mapping[str, str]:
    """Return the tenants' display names, if the TENANCY class provides them and does not fail."""
    names = _ask_for_names(tenant_ids) if tenant_ids else {}
    return _load_names_in_parts(tenant_ids) if names is None else names


def _load_names_in_parts(tenant_ids: Collection[str]) -> dict[str, str]:
    """Halve a failed lookup repeatedly, because one ID such as "system" can make a query on keys fail."""
    # This order keeps IDs of the same format together.
    ids = sorted(set(tenant_ids), key=lambda tenant_id: (len(tenant_id), tenant_id))
    samples = {ids[0], ids[len(ids) // 2], ids[-1]}
    if len(ids) == 1 or all(_ask_for_names([sample]) is None for sample in samples):
        return {}  # The class seems to fail for every ID.
    names: dict[str, str] = {}
    failed_parts = [ids]
    # The list grows during the loop, so large parts are split first.
    for part in islice(failed_parts, _MAX_NAME_SPLITS):
        for half in (part[: len(part) // 2], part[len(part) // 2 :]):
            if (found := _ask_for_names(half)) is not None:
                names |= found
            elif len(half) > 1:
                failed_parts.append(half)
    return names


def _ask_for_names(tenant_ids: Collection[str]) -> dict[str, str] | None:
    message = "Could not look up the names of tenants. Their IDs are shown instead."
    with tolerate_tenancy_errors(message), _use_naming_method("names_of") as method:
        names = {} if method is None else method(tenant_ids)
        # The keys can be primary keys, and the names can be lazy translations.
        return {str(stringify_id(key)): str(name) for key, name in names.items() if name}
    return None


def attach_owner_names(endpoints: Iterable[Endpoint]) -> None:
    """Set `owner_name` on each endpoint, and mark those that have the same name."""
    rows = list(endpoints)
    mark_namesakes(rows)
    names = load_tenant_names({row.tenant_id for row in rows if row.tenant_id is not None})
    for row in rows:
        row.owner_name = names.get(row.tenant_id or "") or row.tenant_id or row.partner_id or ""


def find_tenants(text: str, limit: int) -> list[str]:
    """Search for tenants through the TENANCY class, or else by ID prefix. An empty string matches all."""
    if _get_naming_method("find_tenants") is not None:
        return find_tenants_by_name(text, limit)
    rows = Tenant.objects.filter(pk__istartswith=text).order_by("pk")
    return list(rows.values_list("pk", flat=True)[:limit])


def find_tenants_by_name(text: str, limit: int) -> list[str]:
    """Search for tenants through the TENANCY class. A missing or failing search finds nothing."""
    message = "Could not search for tenants by name."
    with tolerate_tenancy_errors(message), _use_naming_method("find_tenants") as method:
        found = [] if method is None else method(text)
        if isinstance(found, QuerySet):  # Iterating over it would load all of its rows.
            found = found[:limit]
        return [str(stringify_id(tenant_id)) for tenant_id in islice(found, limit)]
    return []


def resolve_tenant_rate(tenant_id: str | None, stored_rate: Rate | None = None) -> Rate | None:
    """Return the rate that replaces TENANT_RATE_LIMIT for a tenant, or None if it has no rate of its own.

    `stored_rate` is from the Tenant model. It is ignored if the TENANCY class has a method for rates. An
    invalid result counts as an error of that class, because using the default instead could lift a limit.
    """
    backend = get_tenancy_backend()
    if tenant_id is None or not hasattr(backend, RATE_METHOD):
        return stored_rate
    value = _call_backend(backend, RATE_METHOD, tenant_id)
    try:
        return parse_rate_columns(value)
    except InvalidValue as cause:
        error = InvalidTenantRate(cause.path, cause.message)
        error.add_note(f"{RATE_METHOD}({tenant_id!r}) returned {value!r}.")
        error.add_note(_BACKEND_ERROR_NOTE)
        raise error from None


def find_tenant_rate(tenant_id: str | None, stored_rate: Rate | None) -> Rate | None:
    """Like `resolve_tenant_rate()`, but for a report, which continues without the rate if the class fails."""
    with tolerate_tenancy_errors("Could not look up the rate limit of tenant %r.", tenant_id):
        return resolve_tenant_rate(tenant_id, stored_rate)
    return None


RetentionLookup = Callable[[str | None], int]
# The shortest possible retention period. An event that is newer than this cannot be past retention, so its
# tenant's period does not have to be looked up.
MIN_RETENTION = timedelta(days=1)


@dataclass(frozen=True, slots=True)
class Retention:
    """The retention periods of all tenants.

    Attributes:
        days: A function that returns the period in days for a tenant ID. It also accepts None, for no tenant.
        shortest: A number of days that no tenant's period is shorter than. It is 0 with a TENANCY class.
    """

    days: RetentionLookup
    shortest: int

    def cutoff(self, now: datetime, *tenant_ids: str | None) -> datetime:
        """Return the time before which data has expired, using the shortest period among these tenants."""
        return now - timedelta(days=min(map(self.days, tenant_ids)))


def load_retention(*, keep_on_error: bool = False) -> Retention:
    """Return the retention periods of all tenants. The Tenant table is read once.

    If `keep_on_error` is true, an exception from the TENANCY class is logged instead of raised, and the
    affected tenant keeps all of its data.
    """
    default = current().RETENTION_DAYS
    if has_tenancy_backend():
        return Retention(
            lru_cache(maxsize=None)(_resolve_days_or_keep_data if keep_on_error else resolve_retention_days),
            0,
        )
    with open_cursor() as tx:
        query = "SELECT id, retention_days FROM webhooks_app_tenant WHERE retention_days > 0"
        overrides: dict[str | None, int] = dict(tx.query(query))
    shortest = min([default, *overrides.values()])
    return Retention(lambda tenant_id: overrides.get(tenant_id) or default, shortest)


def _resolve_days_or_keep_data(tenant_id: str | None) -> int:
    return find_retention_days(tenant_id) or UNKNOWN_RETENTION_DAYS


def find_retention_days(tenant_id: str | None) -> int | None:
    """Like `load_retention_days()`, but return None if the TENANCY class fails."""
    message = "Could not look up the retention period of tenant %r. Its data is kept."
    with tolerate_tenancy_errors(message, tenant_id):
        return load_retention_days(tenant_id)
    return None


def load_retention_days(tenant_id: str | None) -> int:
    """Look up one tenant's retention period in days."""
    if tenant_id is None or get_tenancy_backend() is not None:
        return resolve_retention_days(tenant_id)
    rows = Tenant.objects.filter(pk=tenant_id)
    return resolve_retention_days(tenant_id, rows.values_list("retention_days", flat=True).first())


def resolve_retention_days(tenant_id: str | None, stored_days: int | None = None) -> int:
    """Return a tenant's retention in days.

    `stored_days` is the value from the Tenant model. It is ignored if there is a TENANCY class.
    """
    backend, days = get_tenancy_backend(), stored_days
    if backend is not None:
        days = None if tenant_id is None else _call_backend(backend, "retention_days", tenant_id)
    return days or current().RETENTION_DAYS
