"""The header that the tabs of an endpoint's page share."""

from typing import Any

from django.utils import timezone

from ..actions.access.actor import Actor
from ..actions.deliveries.eligible import get_partner_id
from ..actions.endpoints.url_verification import is_unverified
from ..actions.jobs.backfill import list_sources
from ..destinations.kinds import is_signed
from ..models import Endpoint
from ..ops.undelivered.account import Account, Ledger
from ..pages import texts
from ..pages.readiness import get_page_status


def load_endpoint_account(actor: Actor, endpoint: Endpoint, *, expects_counts: bool = False) -> Account:
    """Return the endpoint's undelivered events, as far as the actor may see them."""
    ledger = Ledger(
        [endpoint], timezone.now(), partner_id=get_partner_id(actor), expects_counts=expects_counts
    )
    return Account(ledger, endpoint)


def build_header_context(account: Account, tab: str) -> dict[str, Any]:
    """Return the context of the templates `heading.html` and `tabs.html`."""
    return {
        "account": account,
        "endpoint": account.endpoint,
        "name": texts.get_endpoint_names(account.endpoint).label,
        **get_page_status(account)._asdict(),
        "needs_test": is_unverified(account.endpoint.state),
        "is_unsigned": not is_signed(account.endpoint.url, account.endpoint.format),
        "has_backfill": bool(list_sources(account.endpoint)),
        "tab": tab,
    }
