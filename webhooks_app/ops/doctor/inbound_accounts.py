"""Show the last accepted and rejected request of each provider's account.

A rejection is never a warning, because scanners cause them in a healthy installation.
"""

from collections.abc import Iterator
from datetime import datetime
from typing import Final

from django.db.models import F, Q

from ...conf import current
from ...core.text.untrusted import escape_unprintable
from ...db.transactions import db_now
from ...models import InboundAccount
from ..inbound_accounts import list_accounts
from .finding import Finding, ok

SUBJECT: Final = "inbound accounts"
MAX_LISTED_TENANTS: Final = 20


def check_accounts() -> Iterator[Finding]:
    """Describe each account. Of a function's tenants, name those whose last request was rejected."""
    settings = current()
    accounts = list_accounts()
    if isinstance(settings.INBOUND_SECRETS, str):
        rows = InboundAccount.objects.all()
        rejecting = rows.filter(Q(accepted_at=None) | Q(rejected_at__gt=F("accepted_at")))
        named = {str(row): row for row in rejecting.order_by("-rejected_at")[:MAX_LISTED_TENANTS]}
        accounts = list(({str(account): account for account in accounts} | named).values())
    if accounts:
        now = db_now()
        yield from (ok(SUBJECT, escape_unprintable(_describe(account, now))) for account in accounts)


def _describe(account: InboundAccount, now: datetime) -> str:
    accepted = _describe_request("accepted", account.accepted_at, now)
    rejected = _describe_request("rejected", account.rejected_at, now)
    reason = f" ({account.rejection_reason})" if account.rejection_reason else ""
    return f"{account}: {accepted}, {rejected}{reason}"


def _describe_request(result: str, time: datetime | None, now: datetime) -> str:
    if time is None:
        return f"no {result} request"
    minutes = max(0, (now - time).total_seconds() // 60)
    age = f"{minutes:.0f} min" if minutes < 120 else f"{minutes // 60:.0f} h"
    return f"last {result} request {age} ago"
