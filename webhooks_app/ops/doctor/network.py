"""The doctor check for an outage of the sender's own network. See `core.monitoring.network`."""

from collections.abc import Iterator
from typing import Final

from django.db.models import Q
from django.utils.timezone import localtime

from ...core.monitoring.network import MIN_REPORTED_DURATION
from ...db import transactions
from ...db.sending_pause import find_pause_start
from ...pipeline.record.outages import (
    count_customers,
    find_outage,
    select_customer_endpoints,
    select_witnesses,
)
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
    outage = find_outage()
    if outage is None or find_pause_start():  # During a pause, no host has a chance to respond.
        return
    if transactions.db_now() - max(outage.since, outage.responded_at) < MIN_REPORTED_DURATION:
        return
    total = select_customer_endpoints().filter(ACTIVE, deleted_at=None).count()
    silent_count = outage.errors.total()
    errors = ", ".join(f"{error}: {count:,}" for error, count in outage.errors.most_common())
    message = (
        f"{silent_count:,} of {max(total, silent_count):,} endpoints, of {outage.customer_count:,} "
        f"customers, have stopped responding since {localtime(outage.since):%Y-%m-%d %H:%M %z} ({errors}), "
        "and no customer's host responds"
    )
    fix = _FIX
    if outage.first_stopped_at < outage.since:
        fix += f" Some hosts stopped earlier, from {localtime(outage.first_stopped_at):%Y-%m-%d %H:%M %z} on."
    witnesses = select_witnesses().filter(ACTIVE)
    was_tried = Q(state__last_failure_at__gt=outage.responded_at) | Q(state__blocked_at__isnull=False)
    if untried_count := count_customers(witnesses) - count_customers(witnesses.filter(was_tried)):
        fix = (
            f"Customers that have not been tried since the last response: {untried_count:,}. To see whether "
            f"the workers can reach one, open one of its deliveries in the admin and replay it. {fix}"
        )
    yield failed(SUBJECT, message, fix, since=outage.since)
