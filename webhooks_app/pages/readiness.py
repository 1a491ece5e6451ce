"""Whether an endpoint will receive the next event, and what its status does not say about that."""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import Final

from django.utils.translation import gettext

from .. import conf
from ..core.matching.subscriptions import NEVER_FANNED_OUT, OPERATIONAL_TYPES, matches
from ..db.callbacks import savepoint_if_atomic
from ..event_types import event_types
from ..event_types.connected import list_offered_types
from ..exceptions import Conflict
from ..models import Delivery, Endpoint
from ..ops import holds
from ..ops.health import EndpointStatus, get_account_status
from ..ops.undelivered.account import Account
from ..tenancy import check_not_suspended, has_tenancy_backend, is_tenancy_backend_error, load_partner_id
from .deliveries import HOLD_MESSAGES, get_hold_reason

_HEALTHY_STATUSES: Final = {EndpointStatus.WORKING, EndpointStatus.NEW}


def is_ready(account: Account) -> bool:
    """Return whether nothing is known to keep the next event from reaching the endpoint."""
    return get_account_status(account) in _HEALTHY_STATUSES and not explain_unready(account)


def explain_unready(account: Account, owner_reason: str | None = None) -> str:
    """Return why an endpoint with a healthy status will not receive the next event, or "" for any other.

    A list passes `owner_reason`, so that the owner is not looked up for each row.
    """
    if get_account_status(account) not in _HEALTHY_STATUSES:
        return ""
    reasons = list_obstacles(account, owner_reason)
    if account.endpoint.ordering == Endpoint.Ordering.FIFO and account.later_retries:
        reasons.append(gettext("This endpoint receives events in order, so a retry holds back later events."))
    return " ".join(reasons)


def explain_shared_owner(endpoints: Sequence[Endpoint]) -> str:
    """Return why the owner of all these endpoints receives nothing. Several owners are not looked up."""
    owners = {(row.tenant_id, row.partner_id, row.chosen_by_partner) for row in endpoints}
    return _explain_owner(endpoints[0]) if len(owners) == 1 else ""


def list_obstacles(account: Account, owner_reason: str | None = None) -> list[str]:
    """Return the reasons for which an endpoint that is neither disabled nor paused receives nothing."""
    endpoint = account.endpoint
    if owner_reason is None:
        # A failing endpoint is not ready anyway, so its page does without these queries.
        owner_reason = "" if endpoint.state.is_failing else _explain_owner(endpoint)
    reasons = [
        get_hold_reason(endpoint, account.now),
        owner_reason,
        _explain_subscription(endpoint),
    ]
    if endpoint.expires_at is not None and endpoint.expires_at <= account.now:
        reasons.append(gettext("The endpoint has expired."))
    return list(dict.fromkeys(filter(None, reasons)))


def _explain_owner(endpoint: Endpoint) -> str:
    """Ask about the owner as a worker does. The state row reflects the answer only after the next event."""
    alias = conf.current().DATABASE
    partner_id = endpoint.chosen_by_partner
    try:
        with savepoint_if_atomic(alias) if has_tenancy_backend() else nullcontext():
            check_not_suspended(alias, endpoint)
            if partner_id and endpoint.tenant_id and partner_id != load_partner_id(alias, endpoint.tenant_id):
                return gettext("The endpoint was set up by a partner that no longer manages the account.")
    except Exception as error:
        if is_tenancy_backend_error(error):
            return gettext(
                "Deliveries are delayed because of a problem on our side. No events have been lost."
            )
        if isinstance(error, Conflict):
            return str(HOLD_MESSAGES[holds.SUSPENDED])
        raise
    return ""


def _explain_subscription(endpoint: Endpoint) -> str:
    patterns = [pattern for pattern in endpoint.events if pattern not in NEVER_FANNED_OUT]
    if not patterns:
        reason = gettext("No event types are selected, so this endpoint receives no events.")
    elif [] in (endpoint.identity_ids, endpoint.channels):
        reason = gettext("The endpoint's filters exclude all events.")
    elif not _matches_known_type(endpoint, patterns):
        reason = gettext("None of the selected event types is known. Check their spelling.")
    else:
        return ""
    senders = Endpoint.objects.using(conf.current().DATABASE).filter(deleted_at=None)
    # Dead letters are forwarded to an endpoint whatever it subscribes to.
    return "" if senders.filter(dead_letter_to=endpoint.public_id).exists() else reason


def _matches_known_type(endpoint: Endpoint, patterns: list[str]) -> bool:
    """Return whether a pattern matches a type that the project offers, or the one that it last sent."""
    # A project need not list its types, and the A2A types are never listed.
    if not event_types() or endpoint.format == "a2a":
        return True
    offered = list_offered_types(is_platform=endpoint.scope == "platform")
    names = [*(event_type.name for event_type in offered), *OPERATIONAL_TYPES]
    if any(matches(pattern, name) for pattern in patterns for name in names):
        return True
    deliveries = Delivery.objects.using(conf.current().DATABASE).filter(endpoint=endpoint)
    latest = deliveries.order_by("-event_id").values_list("event__type", flat=True)[:1]
    return any(matches(pattern, name) for name in latest for pattern in patterns)
