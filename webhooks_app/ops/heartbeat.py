"""Report to an outside monitor that events are being delivered.

No alert can be sent while the database or all workers are down. A monitor that expects this request every
minute notices that too.
"""

import logging
from functools import partial
from typing import Final

from django.utils.text import capfirst

from ..conf import current
from .alerts.channels import call_operator_url
from .doctor import Finding, Level, flow, network, run_check
from .doctor.deliveries import check_stalls
from .doctor.finding import Check

logger = logging.getLogger("webhooks_app.alerts")

_CHECKS: Final[tuple[tuple[str, Check], ...]] = (
    # The sweep may be as late as an event, so that a table lock or a deployment costs no heartbeat.
    (flow.SWEEP_SUBJECT, partial(flow.check_sweep, max_age=flow.DELAY_FAILURE_THRESHOLD)),
    ("outbox", flow.check_outbox),
    ("deliveries", check_stalls),
    (network.SUBJECT, network.check_network),
)


def find_outages() -> list[Finding]:
    """Return the findings that show that events are not being delivered, or that this cannot be checked."""
    findings = (finding for subject, check in _CHECKS for finding in run_check(subject, check))
    return [finding for finding in findings if finding.level in (Level.FAILED, Level.SKIPPED)]


def send_heartbeat() -> None:
    """Request HEARTBEAT_SECRET_URL if it is set and events are being delivered. Errors are logged."""
    settings = current()
    if not settings.HEARTBEAT_SECRET_URL:
        return
    try:
        if outages := find_outages():
            headlines = " ".join(f"{capfirst(outage.subject)}: {outage.message}." for outage in outages)
            logger.warning("No heartbeat was sent, because events are not being delivered. %s", headlines)
            return
        # Some monitors accept only GET.
        result = call_operator_url(settings.HEARTBEAT_SECRET_URL, method="GET")
    except Exception as error:  # Log only the type, because the message can contain the URL.
        logger.warning("Could not send the heartbeat (%s).", type(error).__name__)
        return
    if not result.ok:
        logger.warning("Could not send the heartbeat (%s).", result.http_status or result.error)
