"""The doctor check for an outage of the sender's own network. See `core.monitoring.network`."""

from collections.abc import Iterator
from typing import Final

from django.utils.timezone import localtime

from ...conf import current
from ...core.monitoring.network import MIN_REPORTED_DURATION
from ...db import transactions
from ...pipeline.record.outages import find_outage, select_customer_endpoints
from ..holds import ACTIVE
from .finding import Finding, failed

SUBJECT: Final = "network"
_FIX: Final = (
    "Check the workers' DNS, firewall, NAT gateway and proxy. Until a customer's host responds, no owner is "
    "emailed and no endpoint is disabled for failing."
)
RECOVERY_ADVICE: Final = (
    "Retries can be hours away. Start a recovery to send the waiting and missed events now."
)


def check_network() -> Iterator[Finding]:
    """Yield a finding if the network has been down for a few minutes."""
    alias = current().DATABASE
    outage = find_outage(alias)
    if outage is None:
        return
    if transactions.db_now(alias) - max(outage.since, outage.responded_at) < MIN_REPORTED_DURATION:
        return
    total = select_customer_endpoints(alias).filter(ACTIVE, deleted_at=None).count()
    silent_count = outage.errors.total()
    errors = ", ".join(f"{error}: {count:,}" for error, count in outage.errors.most_common())
    message = (
        f"{silent_count:,} of {max(total, silent_count):,} endpoints, of {outage.customer_count:,} "
        f"customers, have stopped responding since {localtime(outage.since):%Y-%m-%d %H:%M %Z} ({errors}), "
        "and no customer's host responds"
    )
    yield failed(SUBJECT, message, _FIX, since=outage.since)
