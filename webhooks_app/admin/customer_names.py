"""Show and search for customers by the names that the TENANCY class provides."""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

from django.contrib import messages
from django.http import HttpRequest

from ..actions.endpoints.advice import describe_unknown_tenant, get_case_warnings
from ..core.text.readable import make_readable
from ..db.tenancy import find_tenants_by_name, load_tenant_names
from ..models import Endpoint, Event

MAX_MATCHED_CUSTOMERS: Final = 50
MAX_SUGGESTED_CUSTOMERS: Final = 3


class CustomerNames:
    """The names of the tenants of a page's rows. They are loaded together when the first one is read."""

    def __init__(self, rows: Sequence[Any], get_tenant_id: Callable[[Any], str | None]) -> None:
        self._rows = rows
        self._get_tenant_id = get_tenant_id

    @cached_property
    def _names(self) -> Mapping[str, str]:
        return load_tenant_names({tenant_id for row in self._rows if (tenant_id := self._get_tenant_id(row))})

    def get(self, row: Any) -> str:
        """Return the name of a row's tenant, or "" if it has none."""
        return self._names.get(self._get_tenant_id(row) or "", "")


def get_name_or_id(tenant_id: str) -> str:
    """Return a tenant's name, or its ID if it has no name."""
    return tenant_id and load_tenant_names({tenant_id}).get(tenant_id, tenant_id)


def find_customers(name: str) -> list[str]:
    """Return the IDs of the tenants whose names match a search."""
    return find_tenants_by_name(name, MAX_MATCHED_CUSTOMERS)


def warn_about_partner_case(request: HttpRequest, partner_id: str | None) -> None:
    """Warn if an entered partner ID exists only in another case."""
    for warning in get_case_warnings("partner", partner_id):
        messages.warning(request, make_readable(warning))


def warn_about_unknown_tenant(request: HttpRequest, tenant_id: str, *, only_names: bool = False) -> None:
    """Warn if an entered ID has no endpoint, event or name.

    With `only_names`, warn only if it matches a customer's name, or an ID in another case, because a new
    customer's ID is unknown too.
    """
    is_used = any(model.objects.filter(tenant_id=tenant_id).exists() for model in (Endpoint, Event))
    if is_used or load_tenant_names({tenant_id}):
        return
    names = load_tenant_names(find_tenants_by_name(tenant_id, MAX_SUGGESTED_CUSTOMERS))
    hints = [f'The ID of {name} is "{other_id}".' for other_id, name in names.items()]
    warnings = [describe_unknown_tenant(tenant_id), *hints] if hints or not only_names else []
    if not hints:
        warnings = list(get_case_warnings("tenant", tenant_id)) or warnings
    if warnings:
        messages.warning(request, make_readable(" ".join(warnings)))
