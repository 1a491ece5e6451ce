"""With DEBUG, the portal tells the developer what to fix. Without it, a customer never sees those hints."""

import pytest

from tests.support.api import rows
from tests.support.pages.portal import ROOT, text_of
from webhooks_app.models import PipelineLock

pytestmark = [pytest.mark.django_db, pytest.mark.parametrize("debug", [False, True])]


@pytest.fixture(autouse=True)
def _set_debug(settings, debug):
    settings.DEBUG = debug


@pytest.fixture
def customer_client(visitor):
    return visitor("jo@acme")


@pytest.mark.parametrize(
    ("url", "setting"),
    [
        ("http://localhost:9000/", "DEV_RECEIVERS"),
        ("https://x.hooks.test:8443/", "EXTRA_PORTS"),
        ("https://billing.internal/", "ALLOW_HOSTS"),
    ],
)
def test_rejected_url_names_the_setting(customer_client, debug, url, setting):
    page = text_of(customer_client.post(f"{ROOT}add/", {"url": url, "events": "order.*"}))
    assert (setting in page) is debug
    assert ("use a tunnel" in page or "contact the administrator" in page) is not debug


@pytest.mark.parametrize(("queue", "command"), [("notify", "webhooks_run"), ("celery", "worker -Q webhooks")])
def test_delay_names_the_missing_worker(customer_client, settings, debug, queue, command):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "QUEUE": queue}
    assert command not in text_of(customer_client.get(ROOT))
    PipelineLock.objects.update(value=0)
    page = text_of(customer_client.get(ROOT))
    assert "Deliveries are delayed because of a problem on our side" in page
    assert (command in page) is debug


@pytest.mark.parametrize(("error", "is_ours"), [("internal_error", True), ("timeout", False)])
def test_failure_on_the_senders_side_points_to_the_log(customer_client, debug, error, is_ours):
    endpoint = rows.endpoint("acme")
    delivery = rows.delivery(endpoint, state="dead", attempts=1, last_error=error, finished_at=rows.NOW)
    rows.attempt(endpoint, delivery, status="failed", error=error, http_status=None)
    page = text_of(customer_client.get(f"{ROOT}deliveries/{delivery.public_id}/"))
    assert ("We need to fix this" in page) is is_ours
    assert ("webhooks_doctor" in page) is (debug and is_ours)
