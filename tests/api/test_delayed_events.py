"""Delaying and canceling events through the REST API."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.api.client import errors
from webhooks_app.models import AuditEntry, Event
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


def build_event(hours=1, **values):
    deliver_at = (timezone.now() + timedelta(hours=hours)).isoformat()
    return {"type": "order.paid", "data": {}, "deliver_at": deliver_at, **values}


@pytest.mark.parametrize("is_fanned_out", [False, True])
def test_cancel_within_the_scope(api, is_fanned_out):
    mine = api("tenant:a")
    path = "/events/" + mine.post("/events", build_event(event_id="e1")).json()["id"]
    if is_fanned_out:
        inline.fan_out()
    for other in (api("tenant:b"), api("partner:q"), api("tenant:a", environment="test")):
        assert other.post(f"{path}/cancel").status_code == 404
    assert api("tenant:a", permissions=["webhooks:read"]).post(f"{path}/cancel").status_code == 403
    assert mine.get(path).json()["cancelled_at"] is None
    cancelled = mine.post(f"{path}/cancel").json()
    assert cancelled["deliver_at"] > cancelled["cancelled_at"]
    assert api("partner:p").post(f"{path}/cancel").json()["cancelled_at"] == cancelled["cancelled_at"]
    assert mine.post("/events", build_event(2, event_id="e1")).json()["created"] is False
    inline.fan_out()
    shown = mine.get(path).json()
    assert (shown["deliver_at"], shown["cancelled_at"]) == (
        cancelled["deliver_at"],
        cancelled["cancelled_at"],
    )
    assert shown["data"] == {}
    assert Event.objects.get().cancelled_at
    assert AuditEntry.objects.filter(action="event.cancelled", tenant_id="a").exists()


def test_event_that_does_not_wait_cannot_be_canceled(api):
    mine = api()
    response = mine.post(f"/events/{mine.post('/events', build_event(-1)).json()['id']}/cancel")
    assert response.status_code == 409
    assert b"event_not_delayed" in response.content


def test_invalid_times(api):
    mine = api()
    batch = {"events": [build_event(), build_event(24 * 4_000)]}
    assert "retention period" in errors(mine.post("/events/batch", batch))["events/1/deliver_at"]
    assert list(errors(mine.post("/events", build_event(deliver_at="2030-01-01T12:00:00")))) == ["deliver_at"]


@pytest.mark.parametrize(
    "value",
    ["2030-01-01", "2030-01-01 12:00", "1h", "tomorrow", "", 1_900_000_000, "9999-12-31T23:59:59-12:00"],
)
def test_ambiguous_or_impossible_time_is_rejected(api, value):
    assert list(errors(api().post("/events", build_event(deliver_at=value)))) == ["deliver_at"]


def test_offset_is_converted(api):
    mine = api()
    day = (timezone.now() + timedelta(days=3)).date()
    event_id = mine.post("/events", build_event(deliver_at=f"{day} 12:00+05:30")).json()["id"]
    assert mine.get(f"/events/{event_id}").json()["deliver_at"] == f"{day}T06:30:00.000Z"
