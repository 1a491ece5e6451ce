"""Report to an outside monitor that events are being delivered.

No alert can be sent while the database or all workers are down. A monitor that expects this request every
minute notices that too.
"""

import logging

from ..conf import current
from .alerts.channels import call_operator_url
from .problems import DELIVERY_CHECKS, run_checks

logger = logging.getLogger("webhooks_app.alerts")


def send_heartbeat() -> None:
    """Request HEARTBEAT_SECRET_URL if it is set and events are being delivered. Errors are logged."""
    settings = current()
    if not settings.HEARTBEAT_SECRET_URL:
        return
    try:
        if problems := run_checks(DELIVERY_CHECKS):
            headlines = " ".join(problem.section.headline for problem in problems.values())
            logger.warning("No heartbeat was sent, because events are not being delivered. %s", headlines)
            return
        # Some monitors accept only GET.
        result = call_operator_url(settings.HEARTBEAT_SECRET_URL, method="GET")
    except Exception as error:  # Log only the type, because the message can contain the URL.
        logger.warning("Could not send the heartbeat (%s).", type(error).__name__)
        return
    if not result.ok:
        logger.warning("Could not send the heartbeat (%s).", result.http_status or result.error)
