"""Ensure that what a partner or the platform creates under an account's URL belongs to that account.

URL_ARGUMENTS maps an account to its URL, and has no inverse. The caller must therefore name the owner, and
the function's results for a few accounts show which of a prefix's arguments name an account.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from django.core.exceptions import ValidationError
from django.http import Http404
from rest_framework.request import Request

from .. import conf
from ..actions.access.actor import Actor
from ..conf import routing
from ..core.prefixes import exclude_versions, find_account_arguments
from ..db.callbacks import savepoint_if_atomic
from ..db.tenancy import load_partner_id
from ..exceptions import InvalidRequest
from ..models import Endpoint, Partner, Tenant
from .exceptions import MAX_ERRORS

# A function that only formats an ID has a result for these, even if the app has stored no account yet.
_PLACEHOLDER_IDS: Final = ("0", "1")
_MAX_SAMPLED_ROWS: Final = 5
# Generated clients can send null for an unset field, so a null owner cannot stand for a wider scope.
_IGNORE_HEADER: Final = "Ignore-URL-Account"
_MISSING: Final = "is required, because this URL belongs to an account"
_FOREIGN: Final = "does not belong to the account in this URL"
_AMBIGUOUS: Final = "is required, because this URL can belong to an account"
_AMBIGUOUS_FIX: Final = "Set `tenant_id`, or set `partner_id` to act for all of your tenants."
_FIX: Final = (
    "Set the field for this URL's account. To act for other accounts, or for all that you can access, "
    f"send the header `{_IGNORE_HEADER}: true`."
)


def check_owner(request: Request, values: Mapping[str, Any]) -> None:
    """Raise InvalidRequest unless a body's `tenant_id` or `partner_id` fits the URL.

    Under a tenant's URL, `partner_id` is an explicit request for a wider scope.
    """
    partner_id = values.get("partner_id")
    if partner_id is None:
        tenant_id = values.get("tenant_id")
        if tenant_id is None and request.auth.scope == "partner" and _has_unexplained_arguments(request):
            raise InvalidRequest([("tenant_id", _AMBIGUOUS)], fix=_AMBIGUOUS_FIX)
        check_tenants(request, {"tenant_id": tenant_id})
    elif request.auth.scope == "platform" or request.auth.scope_id == partner_id:
        prefix = _AccountPrefix(request, partner_id=partner_id)
        if prefix.partner_names and not prefix.tenant_names and not prefix.is_of_partner(partner_id):
            raise InvalidRequest([("partner_id", _FOREIGN)], fix=_FIX)


def check_tenants(request: Request, tenant_ids: Mapping[str, str | None]) -> None:
    """Raise InvalidRequest unless each tenant belongs to the URL's account, if the URL has one.

    The keys are the paths of the fields in the request. None stands for an omitted field.
    """
    actor: Actor = request.auth
    names = _get_checked_names(request)
    if not names:
        return
    distinct_ids = set(tenant_ids.values())
    first_id = next(iter(tenant_ids.values()), None)
    if len(distinct_ids) == 1 and _fits_prefix(request, _try_arguments("tenant", first_id), names):
        return  # This is the tenant's own URL, whichever of the arguments name it.
    prefix = _AccountPrefix(request, first_id, actor.scope_id)
    if not (prefix.tenant_names or prefix.partner_names) or prefix.is_of_partner(actor.scope_id):
        return
    accepted_ids = {tenant_id for tenant_id in distinct_ids if tenant_id and prefix.accepts(tenant_id)}
    errors = [
        (path, _FOREIGN if tenant_id else _MISSING)
        for path, tenant_id in tenant_ids.items()
        if tenant_id not in accepted_ids
    ]
    if errors:
        raise InvalidRequest(errors[:MAX_ERRORS], fix=_FIX)


def _get_checked_names(request: Request) -> set[str]:
    """Return the prefix's arguments that can name an account, unless the request needs no check."""
    # A tenant cannot create anything for another account.
    if request.auth.scope == "tenant" or conf.current().URL_ARGUMENTS is None:
        return set()
    return _get_argument_names(request)


def _has_unexplained_arguments(request: Request) -> bool:
    """Return whether the URL can be a tenant's, and there is no URL_ARGUMENTS function to rule that out."""
    return conf.current().URL_ARGUMENTS is None and bool(_get_argument_names(request))


def _get_argument_names(request: Request) -> set[str]:
    if request.headers.get(_IGNORE_HEADER, "").lower() == "true":
        return set()
    return exclude_versions(routing.get_url_arguments(request))


def _fits_prefix(request: Request, arguments: routing.Arguments, names: set[str]) -> bool:
    if not names or not names <= arguments.keys():
        return False
    return not routing.differs_from_prefix(request, {name: arguments[name] for name in names})


class _AccountPrefix:
    """The names of the arguments in a request's prefix that identify a tenant or a partner."""

    def __init__(self, request: Request, tenant_id: str | None = None, partner_id: str | None = None) -> None:
        self.request = request
        self.tenant_names: set[str] = set()
        self.partner_names: set[str] = set()
        names = _get_checked_names(request)
        if not names:
            return
        self.tenant_names, self.partner_names = find_account_arguments(
            names,
            tenants=_sample_arguments("tenant", tenant_id),
            partners=_sample_arguments("partner", partner_id),
            portal_names=routing.find_portal_arguments(),
        )

    def is_of_partner(self, partner_id: str | None) -> bool:
        arguments = _load_arguments("partner", partner_id)
        return _fits_prefix(self.request, arguments, self.partner_names | self.tenant_names)

    def accepts(self, tenant_id: str) -> bool:
        arguments = _load_arguments("tenant", tenant_id)
        # As for its own API keys, a tenant without a URL contradicts no tenant's prefix.
        if self.tenant_names and (not arguments or _fits_prefix(self.request, arguments, self.tenant_names)):
            return True
        partner_id = load_partner_id(tenant_id)
        if self.request.auth.scope_id not in (None, partner_id):
            return True  # The action rejects another partner's tenant, without revealing whose URL this is.
        return self.is_of_partner(partner_id)


def _load_arguments(scope: str, scope_id: str | None) -> routing.Arguments:
    try:
        return routing.load_url_arguments(scope, scope_id) or {}
    except Http404, LookupError, ValueError, ValidationError:  # The ID is not one of the project's.
        return {}


def _sample_arguments(scope: str, known_id: str | None) -> list[routing.Arguments]:
    """Return the arguments for two accounts whose URLs differ. If there are fewer, add the placeholders."""
    samples: list[routing.Arguments] = []
    for scope_id in _iter_account_ids(scope, known_id):
        arguments = _try_arguments(scope, scope_id)
        if arguments and arguments not in samples:
            samples.append(arguments)
        if len(samples) == 2:
            return samples
    placeholders = [found for scope_id in _PLACEHOLDER_IDS if (found := _try_arguments(scope, scope_id))]
    return placeholders + [sample for sample in samples if sample not in placeholders]


def _iter_account_ids(scope: str, known_id: str | None) -> Iterator[str | None]:
    yield known_id
    column = f"{scope}_id"
    endpoints = Endpoint.objects.filter(**{f"{column}__isnull": False}, deleted_at=None)
    yield from endpoints.order_by(column).values_list(column, flat=True).distinct()[:_MAX_SAMPLED_ROWS]
    model = Tenant if scope == "tenant" else Partner
    yield from model.objects.order_by("pk").values_list("pk", flat=True)[:_MAX_SAMPLED_ROWS]


def _try_arguments(scope: str, scope_id: str | None) -> routing.Arguments:
    # A request must not fail because of an account that it does not concern.
    with suppress(Exception), savepoint_if_atomic(conf.current().DATABASE):
        arguments = routing.load_url_arguments(scope, scope_id) or {}
        return {name: value for name, value in arguments.items() if value not in (None, "")}
    return {}
