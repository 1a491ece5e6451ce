"""A search for the start of an ID reads few rows and finds every match, in any locale of the database."""

import pytest
from django.db import connection
from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import listed
from tests.support.pipeline.copies import copies
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.pulling import make_api
from tests.support.plans import explained
from webhooks_app.actions.deliveries.search import RECENT_EVENTS
from webhooks_app.models import Event, OutboxEntry
from webhooks_app.worker import inline

pytestmark = [pytest.mark.django_db, pytest.mark.pg, pytest.mark.usefixtures("truncated_tables")]

NEWER_EVENTS = 3_000
# Czech sorts "ch" as one letter, and many languages ignore case and punctuation at first.
MATCHING_IDS = ("import-c", "import-c_1", "import-ch", "import-cZ")
OTHER_IDS = ("import-C1", "import_c1", "importc1", "import-d")


@pytest.fixture
def generated_id() -> str:
    """Dispatch some events and many newer ones. Return the ID of an old one, whose subject has a number."""
    endpoint = EndpointFactory()
    (generated,) = emit_for(endpoint, subject="Order 12345678")
    emit_for(endpoint, subject="meadowlark", event_id="named")
    for event_id in (*MATCHING_IDS, *OTHER_IDS):
        emit_for(endpoint, event_id=event_id)
    inline.fan_out()
    copies(Event.objects.latest("pk"), NEWER_EVENTS, public_id="'newer' || n")
    copies(OutboxEntry.objects.latest("pk"), NEWER_EVENTS, event_id="'newer' || n")
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE webhooks_app_event, webhooks_app_outboxentry")
    return generated.id


def test_events_are_found_by_index(boss: Client, generated_id: str) -> None:
    api = make_api()
    for text, event_ids in {
        "123456": {generated_id},
        "meadowlark": {"named"},
        generated_id[:-4]: {generated_id},
        "import-c_": {"import-c_1"},
    }.items():
        expected = set(Event.objects.filter(public_id__in=event_ids).values_list("pk", flat=True))
        with explained(analyze=True) as plans:
            assert set(listed(boss, "event", q=text)) == expected
            assert len(listed(boss, "delivery", q=text)) == len(expected)
            assert len(api.get(f"/deliveries?q={text}").json()["data"]) == len(expected)
        assert plans.most_read("webhooks_app_event") < 2 * RECENT_EVENTS, text


def test_outbox_entries_are_found_by_index(boss: Client, generated_id: str) -> None:
    rows.entry(event_id="import-c-waiting")
    rows.entry(event_id="import-c-quarantined", set_aside_at=timezone.now())
    rows.entry(event_id="import-d-waiting")
    for text, event_ids in {
        generated_id: {generated_id},
        generated_id[:-4]: {generated_id},
        "import-c": {*MATCHING_IDS, "import-c-waiting", "import-c-quarantined"},
        "named": {"named"},
        "impor": set(),
        "missing": set(),
    }.items():
        expected = set(OutboxEntry.objects.filter(event_id__in=event_ids).values_list("pk", flat=True))
        with explained(analyze=True) as plans:
            assert set(listed(boss, "outboxentry", q=text)) == expected
        read = max(plans.most_read(table) for table in ("webhooks_app_event", "webhooks_app_outboxentry"))
        assert read <= 10, text
