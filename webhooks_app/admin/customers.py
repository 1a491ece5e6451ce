"""The list of customers, and the search that leads to a customer's page.

A customer is a tenant. It needs no `Tenant` row, so these pages find tenants through their endpoints.
"""

from typing import Final
from unicodedata import normalize

from django.db.models import Count, Q
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.utils.http import urlencode

from ..core.text.trimming import trim
from ..db.tenancy import find_tenants, load_tenant_names
from ..ops.holds import build_suspended_filter
from . import display
from .base import WebhooksAdmin
from .pages import render

PAGE_SIZE: Final = 50


def render_customer_list(model_admin: WebhooksAdmin, request: HttpRequest) -> HttpResponse:
    """List the tenants that have endpoints. The caller must check permissions."""
    term = trim(_read_text(request, "q"))
    endpoints = model_admin.get_queryset(request).filter(
        deleted_at=None, tenant_id__gt=_read_text(request, "after")
    )
    if term:
        named_ids = find_tenants(term, PAGE_SIZE)
        endpoints = endpoints.filter(Q(tenant_id__icontains=term) | Q(tenant_id__in=named_ids))
    groups = endpoints.order_by("tenant_id").values("tenant_id").annotate(endpoints=Count("pk"))
    found = list(groups[: PAGE_SIZE + 1])
    tenant_ids = [group["tenant_id"] for group in found]
    names = load_tenant_names(tenant_ids)
    suspended = endpoints.filter(build_suspended_filter(), tenant_id__in=tenant_ids)
    rows = [{**group, "name": names.get(group["tenant_id"], "")} for group in found[:PAGE_SIZE]]
    after = rows[-1]["tenant_id"] if len(found) > PAGE_SIZE else None
    return render(
        model_admin,
        request,
        "customers",
        None,
        title="Customers",
        rows=rows,
        suspended_ids=set(suspended.order_by().values_list("tenant_id", flat=True).distinct()),
        term=term,
        after=after,
    )


def redirect_search(model_admin: WebhooksAdmin, request: HttpRequest) -> HttpResponse:
    """Open the page of the customer that a search names, or else search the deliveries."""
    site = model_admin.admin_site
    text = _read_text(request, "q")
    query = urlencode({"q": text})
    tenant_ids = _find_named_tenants(model_admin, request, text) if text else []
    if len(tenant_ids) == 1:
        return redirect(f"{display.customer_url(site, tenant_ids[0])}&{query}")
    searches_deliveries = not tenant_ids and request.user.has_perm("webhooks_app.view_delivery")
    view_name = "delivery_changelist" if searches_deliveries else "endpoint_customer"
    return redirect(f"{display.admin_url(site, view_name)}?{query}")


def _find_named_tenants(model_admin: WebhooksAdmin, request: HttpRequest, text: str) -> list[str]:
    """Return the tenants whose whole ID or name is the text. An exact ID takes precedence."""
    endpoints = model_admin.get_queryset(request).filter(deleted_at=None)
    tenant_ids = endpoints.order_by("tenant_id").values_list("tenant_id", flat=True).distinct()
    term = trim(text)
    for spelling in dict.fromkeys((text, term, normalize("NFC", term), normalize("NFD", term))):
        if tenant_ids.filter(tenant_id=spelling).exists():
            return [spelling]
    names = load_tenant_names(find_tenants(term, PAGE_SIZE))
    named_ids = [tenant_id for tenant_id, name in names.items() if name.casefold() == term.casefold()]
    return list(tenant_ids.filter(Q(tenant_id__iexact=term) | Q(tenant_id__in=named_ids))[:2])


def _read_text(request: HttpRequest, name: str) -> str:
    """Return a query parameter without NUL characters, which PostgreSQL rejects."""
    return request.GET.get(name, "").replace("\x00", "\ufffd")
