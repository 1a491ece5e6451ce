"""List filters, times and pasted values in API requests and command options."""

from datetime import UTC, datetime

import pytest
from django.core.management import CommandError, call_command
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.client import errors
from webhooks_app.models import ApiKey, OutboxEntry

FILTERS = [
    ("/events", "type", "orders/create"),
    ("/deliveries", "event_type", "order.paid"),
    ("/webhooks/{id}/deliveries", "event_type", "order.paid"),
    ("/webhooks/{id}/attempts", "event_type", "order.paid"),
    ("/stats", "event_type", "order.paid"),
    ("/audit", "action", "webhook.updated"),
    ("/deliveries", "webhook_id", "{id}"),
    ("/jobs", "webhook_id", "{id}"),
]


@pytest.mark.parametrize(("path", "name", "value"), FILTERS)
def test_filter_rejects_wildcards_and_lists(mine, path, name, value):
    webhook_id = rows.endpoint().public_id
    path, value = path.format(id=webhook_id), value.format(id=webhook_id)
    assert mine.get(path, {name: value}).status_code == 200
    for wrong in ("*", "order.*", f"{value},{value}", f"{value} {value}", f'"{value}"'):
        assert "Wildcards and lists are not supported" in errors(mine.get(path, {name: wrong}))[name]


@pytest.mark.parametrize("since", ["2026-12-24%2010:00:00%2B01", "2026-12-24T10:00:00+01:00", "20261224T09Z"])
def test_since_accepts_usual_spellings(mine, since):
    rows.event(occurred_at=datetime(2026, 12, 24, 8, 59, tzinfo=UTC))
    included = rows.event(occurred_at=datetime(2026, 12, 24, 9, tzinfo=UTC))
    assert [each["id"] for each in mine.get(f"/events?since={since}").json()["data"]] == [included.public_id]


def test_age_works_across_pages(mine):
    older, _ = (rows.event(occurred_at=timezone.now()) for _ in range(2))
    cursor = mine.get("/events", {"since": "7d", "limit": 1}).json()["next_cursor"]
    assert mine.get("/events", {"since": "7d", "cursor": cursor}).json()["data"][0]["id"] == older.public_id
    assert "cursor" in errors(mine.get("/events", {"since": "8d", "cursor": cursor}))


def test_ambiguous_time_is_rejected_with_its_cause(mine):
    assert "no time zone" in errors(mine.get("/events", {"since": "2026-12-24"}))["since"]
    assert "occurred_at" in errors(mine.post("/events", {"type": "a", "data": {}, "occurred_at": "1h"}))
    with pytest.raises(CommandError, match="--since: has no time zone"):
        call_command("webhooks_recover", rows.endpoint().public_id, "--since", "2026-12-24")


def test_query_parameters_are_trimmed(mine):
    rows.event(type="order.paid")
    assert len(mine.get("/events", {"type": "\u200border.paid ", "limit": "5\xa0"}).json()["data"]) == 1
    assert "blank" in errors(mine.get("/events", {"type": "\u200b"}))["type"]


@pytest.mark.parametrize(
    ("media_type", "fields"),
    [
        ("application/json", {"tenant_id": "a "}),
        ("application/cloudevents+json", {"tenantid": "a ", "specversion": "1.0", "id": "1", "source": "/"}),
    ],
)
def test_type_is_trimmed_but_ids_and_data_are_not(api, media_type, fields):
    body = {"type": "order.paid\n", "environment": " live", "subject": " s", "data": {"k": " v"}, **fields}
    assert api("platform").post("/events", body, content_type=media_type).status_code == 202
    entry = OutboxEntry.objects.get()
    assert (entry.type, entry.tenant_id, entry.subject) == ("order.paid", "a ", " s")
    assert b'{"k":" v"}' in bytes(entry.body)


def test_command_arguments_are_trimmed(mine):
    call_command("webhooks_apikey", "revoke", f"\ufeff{ApiKey.objects.get().public_id}\r")
    assert mine.get("/events").status_code == 401
