"""The only alert of a worker whose master keys do not fit the database.

It does not use the Alert table or its locks, which belong to the workers that have the right keys.
"""

import logging
from typing import Final

from django.db import connections
from django.db.models import Q

from ...conf import current, node_name
from ...core.monitoring.alerts import AlertSection, format_body, format_subject
from ...db import transactions
from ...models import PipelineLock
from ...pipeline.master_keys import WRONG_KEYS_FIX, WRONG_KEYS_MESSAGE
from .channels import get_channels
from .sending import CLAIM_DURATION

logger = logging.getLogger("webhooks_app.alerts")

REPEAT_SECONDS: Final = 3_600


def send_wrong_keys_alert() -> None:
    """Send the alert to each channel for which it is due. Workers can call this concurrently."""
    database_name = connections[current().DATABASE].settings_dict["NAME"]
    details = f"The worker is {node_name()}, and its database is {database_name}. {WRONG_KEYS_FIX}"
    sections = [AlertSection(f"{WRONG_KEYS_MESSAGE}.", details)]
    for channel, send in get_channels().items():
        now = int(transactions.db_now().timestamp())
        # The row's value is the Unix time at which the alert is due again.
        name = f"wrong_keys:{channel}"
        PipelineLock.objects.get_or_create(name=name)
        lock = PipelineLock.objects.filter(name=name)
        # A much later time means that the database's clock was set back.
        is_due = Q(value__lte=now) | Q(value__gt=now + 2 * REPEAT_SECONDS)
        if not lock.filter(is_due).update(value=now + int(CLAIM_DURATION.total_seconds())):
            continue
        try:
            send(format_subject(sections), format_body(sections))
        except Exception as error:  # Log only the type. An email backend's error can contain a password.
            logger.warning(
                "Could not send an alert by %s (%s). It will be retried.", channel, type(error).__name__
            )
        else:
            lock.update(value=now + REPEAT_SECONDS)
