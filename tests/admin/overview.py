"""Create the failures that the overview reports, and read its text."""

import re
from datetime import timedelta
from html import unescape

from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from webhooks_app.core.states import EXHAUSTED
from webhooks_app.models import Delivery, Endpoint, EndpointState, Statistic

PAGE = "/admin/webhooks_app/"
NOW = timezone.now()
HOUR = timedelta(hours=1)


def text(client: Client, path: str = PAGE) -> str:
    page = client.get(path).content.decode()
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", page[page.index('id="content"') :])).split())


def state(endpoint: Endpoint, **values: object) -> None:
    EndpointState.objects.filter(pk=endpoint.pk).update(**values)


def lose(endpoint: Endpoint, count: int) -> None:
    """Create deliveries that have failed permanently."""
    for _ in range(count):
        job = rows.delivery(endpoint, occurred_at=NOW - HOUR)
        Delivery.objects.filter(pk=job.pk).update(
            state=EXHAUSTED, finished_at=NOW - HOUR, last_error="timeout"
        )
    Statistic.objects.create(
        endpoint_id=endpoint.pk,
        at=NOW - HOUR,
        event_type="order.paid",
        outcome="failed",
        error="timeout",
        http_status=0,
        latency=0,
        count=count,
    )
