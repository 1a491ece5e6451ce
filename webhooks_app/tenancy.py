"""Who owns a tenant, and who is suspended: the tables Tenant and Partner, or the host's own class (TENANCY).

The host's class has three methods: `partner_of(tenant_id) -> str | None`,
`is_suspended(tenant_id, partner_id) -> bool` and `retention_days(tenant_id) -> int | None`. Two more let
staff see and type names instead of ids: `names_of(tenant_ids) -> Mapping[str, str]` and
`find_tenants(text) -> Iterable[str]`.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache
from itertools import islice
from typing import Any

from django.db.models import Q
from django.utils.module_loading import import_string

from .conf import current
from .core.ids import id_text
from .db.transactions import Tx, reading
from .exceptions import Conflict
from .models import Endpoint, Partner, Tenant

logger = logging.getLogger("webhooks_app.pipeline")

_HOST_ERROR_NOTE = 'Raised by the class in WEBHOOKS["TENANCY"].'
# Stands in for a retention period that cannot be looked up, so that nothing expires or is deleted.
UNKNOWN_RETENTION_DAYS = 15_000


def host() -> Any:
    """Return an instance of the host's class, or None."""
    return _instance(current().TENANCY)


@lru_cache(maxsize=4)
def _instance(path: str | None) -> Any:
    if path is None:
        return None
    try:
        return import_string(path)()
    except Exception as error:
        error.add_note(_HOST_ERROR_NOTE)
        raise


def _call(instance: Any, method: str, *args: str | None) -> Any:
    """Call a method of the TENANCY class. An exception keeps its type and is marked for `is_host_error`."""
    try:
        return getattr(instance, method)(*args)
    except Exception as error:
        if not is_host_error(error):
            error.add_note(_HOST_ERROR_NOTE)
        raise


def is_host_error(error: Exception) -> bool:
    """Return whether the TENANCY class raised this exception."""
    return _HOST_ERROR_NOTE in getattr(error, "__notes__", ())


def partner_by(own: Any, tenant_id: str) -> str | None:
    """Return the partner that the host's class `own` names, whose key may be a number or a UUID."""
    return id_text(_call(own, "partner_of", tenant_id))  # type: ignore[return-value]


def is_suspended(tenant_id: str | None, partner_id: str | None) -> bool:
    """Whether the host's class holds this scope's endpoints; the lease itself reads the tables."""
    own = host()
    return (
        own is not None
        and (tenant_id or partner_id) is not None
        and _call(own, "is_suspended", tenant_id, partner_id)
    )


def check_not_suspended(alias: str, endpoint: Endpoint) -> None:
    """Raise Conflict (`tenant_suspended`) when nothing may leave for the endpoint's tenant or partner.

    The tables count, and the host's class too where there is one, as for the deliveries that the path sends.
    """
    tenants = Tenant.objects.using(alias).filter(
        Q(suspended_at__isnull=False) | Q(partner__suspended_at__isnull=False), pk=endpoint.tenant_id
    )
    partners = Partner.objects.using(alias).filter(pk=endpoint.partner_id, suspended_at__isnull=False)
    if (
        is_suspended(endpoint.tenant_id, endpoint.partner_id)
        or (endpoint.tenant_id is not None and tenants.exists())
        or (endpoint.partner_id is not None and partners.exists())
    ):
        raise Conflict("the webhook's tenant or partner is suspended", code="tenant_suspended")


def has_left(tenant_id: str | None, chosen_by: str | None, in_table: str | None) -> bool:
    """Whether a tenant is no longer with the partner that chose where its endpoint is; None: no partner did.

    `in_table` is the partner that the table Tenant says; the host's class goes before it.
    """
    if tenant_id is None or chosen_by is None:
        return False
    own = host()
    return chosen_by != (in_table if own is None else partner_by(own, tenant_id))


def partners_of(tx: Tx, tenant_ids: Collection[str]) -> dict[str, str]:
    """Return the partner of each tenant that has one."""
    if not tenant_ids:
        return {}
    own = host()
    if own is not None:
        found = {tenant_id: partner_by(own, tenant_id) for tenant_id in tenant_ids}
        return {tenant_id: partner for tenant_id, partner in found.items() if partner is not None}
    condition, values = tx.dialect.among("id", sorted(tenant_ids))
    tx.execute(
        f"SELECT id, partner_id FROM webhooks_app_tenant WHERE {condition} AND partner_id IS NOT NULL", values
    )
    return dict(tx.rows())


def partner_of(alias: str, tenant_id: str) -> str | None:
    """Return the tenant's partner; a tenant nobody knows has none."""
    with reading(alias) as tx:
        return partners_of(tx, [tenant_id]).get(tenant_id)


def tenants_of(alias: str, partner_id: str) -> Iterable[str | None]:
    """Return the partner's tenants; of those that only the host's class knows, the ones with endpoints."""
    own = host()
    if own is None:
        return Tenant.objects.using(alias).filter(partner_id=partner_id).values_list("pk", flat=True)
    known = Endpoint.objects.using(alias).filter(tenant_id__isnull=False, deleted_at__isnull=True)
    ids = known.order_by("tenant_id").values_list("tenant_id", flat=True).distinct()
    return [tenant_id for tenant_id in ids if partner_by(own, str(tenant_id)) == partner_id]


def names_of(tenant_ids: Collection[str]) -> Mapping[str, str]:
    """Return what people call these tenants, where the host's class says it."""
    ask = getattr(host(), "names_of", None)
    return ask(tenant_ids) if ask is not None and tenant_ids else {}


def name_owners(endpoints: Iterable[Endpoint]) -> None:
    """Let endpoints know what people call their tenants."""
    rows = list(endpoints)
    names = names_of({row.tenant_id for row in rows if row.tenant_id is not None})
    for row in rows:
        row.owner_name = str(names.get(row.tenant_id or "") or row.tenant_id or row.partner_id or "")


def find_tenants(alias: str, text: str, most: int) -> list[str]:
    """Return tenants by their names, or else by the beginning of their ids; "": any."""
    ask = getattr(host(), "find_tenants", None)
    if ask is not None:
        return [str(id_text(each)) for each in islice(ask(text), most)]
    beginning = Q(pk__startswith=text) | Q(pk__startswith=text.lower())
    rows = Tenant.objects.using(alias).filter(beginning).order_by("pk")
    return list(rows.values_list("pk", flat=True)[:most])


Days = Callable[[str | None], int]
# Nobody's are fewer: what is younger needs no look at whose it is.
LEAST = timedelta(days=1)


@dataclass(frozen=True, slots=True)
class Retention:
    """The days of all tenants: ``days`` asks for one (None: no tenant), ``shortest`` is a lower bound."""

    days: Days
    shortest: int

    def cutoff(self, now: datetime, *tenant_ids: str | None) -> datetime:
        """Return the moment up to which events are past the retention of one of these tenants."""
        return now - timedelta(days=min(map(self.days, tenant_ids)))


def retention(alias: str, *, keep_on_error: bool = False) -> Retention:
    """Return the retention periods of all tenants. The Tenant table is read once.

    With `keep_on_error`, a tenant for which the TENANCY class raises an exception keeps all of its data.
    """
    default = current().RETENTION_DAYS
    if host() is not None:
        return Retention(lru_cache(maxsize=None)(_days_or_unknown if keep_on_error else days_of), 0)
    rows = Tenant.objects.using(alias).filter(retention_days__gt=0)
    own: dict[str | None, int | None] = dict(rows.values_list("pk", "retention_days"))
    shortest = min([default, *(days for days in own.values() if days)])
    return Retention(lambda tenant_id: own.get(tenant_id) or default, shortest)


def _days_or_unknown(tenant_id: str | None) -> int:
    try:
        return days_of(tenant_id)
    except Exception:
        logger.exception("Could not look up the retention period of tenant %r. Its data is kept.", tenant_id)
        return UNKNOWN_RETENTION_DAYS


def read_days(alias: str, tenant_id: str | None) -> int:
    """Return the days of one tenant."""
    if tenant_id is None or host() is not None:
        return days_of(tenant_id)
    rows = Tenant.objects.using(alias).filter(pk=tenant_id)
    return days_of(tenant_id, rows.values_list("retention_days", flat=True).first())


def days_of(tenant_id: str | None, in_table: int | None = None) -> int:
    """Return the days of a tenant whose row in the table says `in_table`; the host's class goes before it."""
    own, days = host(), in_table
    if own is not None:
        days = None if tenant_id is None else _call(own, "retention_days", tenant_id)
    return days or current().RETENTION_DAYS
