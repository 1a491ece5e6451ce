"""The emails that an owner gets over several days, for each fault of a receiver and amount of traffic."""

import re
from datetime import timedelta

import pytest
from django.core import mail
from django.db.models import Min
from django.utils import timezone

from tests.portal.layouts import override_templates
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver, wait
from tests.support.pipeline.receiver import OK, reply
from webhooks_app import endpoints
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Delivery, Incident
from webhooks_app.notifications.incidents import send_owner_emails

__all__ = ["clock", "receiver", "wait"]

pytestmark = pytest.mark.django_db

STAGES = {
    "Endpoint is failing": "failing",
    "Endpoint will be disabled": "warning",
    "Endpoint was disabled": "disabled",
    "Endpoint is working again": "recovered",
    "Endpoint has missed events": "missed",
}
# The minutes from a failure until the next accepted event.
TRAFFIC = {"busy": 5, "quiet": 20, "idle": None}
# The seconds between the attempts of a rejected event, which is retried for almost three days.
WAITS = [3_600, 86_400, 129_600]


def get_owner(endpoint):
    return ["it@acme.example"]


class Shop:
    """Skips from one retry to the next, and checks for emails after each step."""

    def __init__(self, receiver, wait, traffic):
        self.endpoint = EndpointFactory(tenant_id="acme", created_at=timezone.now() - timedelta(days=1))
        self.is_down = False
        self.outage = reply(500)
        self._wait = wait
        self._gap_minutes = TRAFFIC[traffic]
        receiver.always(self.endpoint, self._respond)
        self.emit()

    def _respond(self, request):
        if self.is_down:
            return self.outage
        return reply(500) if b"invoice.paid" in request.body else OK

    def emit(self, event_type="order.paid", count=1):
        emit_for(self.endpoint, count, type=event_type)
        self.wait(seconds=1)

    def wait(self, **duration):
        self._wait(**duration)
        send_owner_emails()

    def run(self, **duration):
        end = timezone.now() + timedelta(**duration)
        while timezone.now() < end:
            if self._gap_minutes:
                self._wait_for_retry(minutes=self._gap_minutes)
                self.emit()
            self._wait_for_retry(minutes=16)
            self._wait_for_retry(hours=24)

    def _wait_for_retry(self, **maximum):
        due_at = Delivery.objects.filter(state="pending").aggregate(first=Min("due_at"))["first"]
        limit = timedelta(**maximum)
        duration = limit if due_at is None else min(limit, due_at - timezone.now())
        self.wait(seconds=max(1, duration.total_seconds() + 1))
        if self._gap_minutes == TRAFFIC["busy"] and duration < limit:
            self.emit()

    @property
    def emails(self):
        return [STAGES[message.subject.partition(":")[0]] for message in mail.outbox]


@pytest.fixture
def make_shop(network, receiver, wait):
    network(OWNER_EMAILS=f"{__name__}.get_owner", UNPROVEN_RATE_LIMIT=None)
    return lambda traffic: Shop(receiver, wait, traffic)


@pytest.mark.parametrize(
    ("traffic", "count", "expected"),
    [
        pytest.param("quiet", 1, ["failing", "missed", "recovered"], marks=pytest.mark.slow),
        pytest.param("busy", 5, ["missed"], marks=pytest.mark.slow),
        pytest.param("busy", 1, ["missed"], marks=pytest.mark.slow),
        pytest.param("quiet", 5, ["failing", "missed", "recovered"], marks=pytest.mark.slow),
        pytest.param("idle", 1, ["failing", "missed"], marks=pytest.mark.slow),
        pytest.param("idle", 5, ["failing", "missed"], marks=pytest.mark.slow),
    ],
)
def test_rejected_events(make_shop, traffic, count, expected):
    shop = make_shop(traffic)
    endpoints.update(shop.endpoint, policy_overrides={"waits": WAITS, "jitter": 0})
    shop.emit("invoice.paid", count)
    shop.run(days=4)
    assert Delivery.objects.filter(state="exhausted").count() == count
    assert shop.emails == expected
    assert f"Missed events: {count}\n" in mail.outbox[-1].body
    assert "Recover them" in mail.outbox[-1].body


@pytest.mark.parametrize("traffic", TRAFFIC)
def test_brief_failure_sends_nothing(make_shop, traffic):
    shop = make_shop(traffic)
    shop.is_down = True
    shop.emit(count=3)
    shop.wait(minutes=1)
    shop.is_down = False
    shop.run(hours=1)
    assert shop.emails == []


@pytest.mark.slow
def test_outage_reaches_every_stage(make_shop):
    shop = make_shop("quiet")
    shop.is_down = True
    endpoints.update(shop.endpoint, policy_overrides={"auto_disable": {"failures": 4, "span": 86_400}})
    for _ in range(6):
        shop.emit()
        shop.wait(hours=5)
    shop.is_down = False
    endpoints.update(shop.endpoint, enabled=True)
    shop.run(days=4)
    assert shop.emails == ["failing", "warning", "disabled", "recovered"]
    assert not Incident.objects.exists()


def test_accepted_retry_ends_an_outage_while_others_wait(make_shop):
    shop = make_shop("idle")
    shop.is_down = True
    endpoints.update(shop.endpoint, policy_overrides={"waits": [5, 86_400]})
    shop.emit()
    shop.wait(minutes=1)
    shop.wait(hours=3)
    shop.emit()
    shop.is_down = False
    shop.wait(minutes=1)
    assert shop.emails == ["failing", "recovered"]
    assert "waiting for a later retry" in mail.outbox[-1].body


@pytest.mark.parametrize("outage", [AttemptResult(error="connect"), reply(502)], ids=["connect", "502"])
def test_first_success_ends_an_outage_of_the_whole_server(make_shop, outage):
    shop = make_shop("idle")
    shop.is_down = True
    shop.outage = outage
    endpoints.update(shop.endpoint, policy_overrides={"waits": [43_200]})
    shop.emit()
    shop.wait(hours=3)
    shop.is_down = False
    shop.emit()
    assert shop.emails == ["failing", "recovered"]
    assert "waiting for a later retry" in mail.outbox[-1].body


def test_missed_email_has_the_cause_of_the_loss(make_shop):
    shop = make_shop("busy")
    endpoints.update(shop.endpoint, policy_overrides={"waits": []})
    shop.emit("invoice.paid")
    endpoints.update(shop.endpoint, policy_overrides={"waits": [5]})
    shop.is_down = True
    shop.outage = reply(429)
    shop.emit()
    shop.is_down = False
    shop.wait(minutes=16)
    assert shop.emails == ["missed"]
    assert re.search("^Cause: .*500", mail.outbox[0].body, re.MULTILINE)


def test_copied_subject_does_not_announce_a_recovery_for_missed_events(make_shop, settings, tmp_path):
    subject = '{% if stage == "failing" %}Endpoint is failing{% else %}Endpoint is working again{% endif %}'
    override_templates(settings, tmp_path, {"email/subject.txt": subject})
    shop = make_shop("busy")
    endpoints.update(shop.endpoint, policy_overrides={"waits": []})
    shop.emit("invoice.paid")
    shop.emit()
    shop.wait(minutes=16)
    assert shop.emails == ["missed"]


@pytest.mark.slow
def test_steady_losses_are_reported_daily(make_shop):
    shop = make_shop("busy")
    endpoints.update(shop.endpoint, policy_overrides={"waits": []})
    for _ in range(6):
        shop.emit("invoice.paid")
        shop.emit()
        shop.wait(hours=13)
    assert shop.emails == ["missed"] * 3
    for _ in range(4):
        shop.wait(days=1)
    assert shop.emails == ["missed"] * 4
    assert not Incident.objects.exists()
