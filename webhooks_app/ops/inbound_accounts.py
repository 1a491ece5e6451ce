"""Find when the accounts of providers last accepted and rejected a request."""

from typing import Final

from django.db.models import F, Max

from ..conf import current
from ..models import InboundAccount

MAX_PROVIDERS: Final = 100


def list_accounts() -> list[InboundAccount]:
    """Return the accounts in INBOUND_SECRETS, including those that have had no request.

    A function can serve any number of tenants, so its accounts are combined into one for each provider.
    """
    settings = current()
    rows = InboundAccount.objects.all()
    if not settings.INBOUND_SECRETS:
        return []
    if isinstance(settings.INBOUND_SECRETS, str):
        groups = rows.values_list("provider").annotate(
            accepted=Max("accepted_at"), rejected=Max("rejected_at")
        )
        groups = groups.order_by(F("accepted").desc(nulls_last=True))[:MAX_PROVIDERS]
        return [
            InboundAccount(provider=provider, accepted_at=accepted_at, rejected_at=rejected_at)
            for provider, accepted_at, rejected_at in groups
        ]
    stored = {str(account): account for account in rows}
    return [stored.get(name) or InboundAccount(provider=name) for name in sorted(settings.INBOUND_SECRETS)]
