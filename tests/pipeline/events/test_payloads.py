"""Reading event bodies from an outbox database that was restored or removed."""

from collections.abc import Callable

import pytest

from tests.support.pipeline.driving import ALIAS, attempt, attempts_of, committed_in_both, waiting
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.models import Event, OutboxEntry
from webhooks_app.pipeline.events.payloads import read_payloads


@pytest.mark.django_db
def test_body_is_not_read_from_outbox_row_with_different_event_id():
    (delivery,) = waiting(EndpointFactory())
    # Primary keys are reused after the outbox is restored from an earlier backup.
    OutboxEntry.objects.update(event_id="of-a-stranger", body=b"a stranger's")
    assert read_payloads(ALIAS, [delivery.event_id])[delivery.event_id].body is None


@committed_in_both
def test_body_is_not_read_from_second_database_row_with_different_event_id(configure: Callable[..., None]):
    configure(OUTBOX_DATABASES=["default", "second"])
    (delivery,) = waiting(EndpointFactory(), using="second")
    assert read_payloads(ALIAS, [delivery.event_id])[delivery.event_id].body
    OutboxEntry.objects.using("second").update(event_id="of-a-stranger", body=b"a stranger's")
    assert read_payloads(ALIAS, [delivery.event_id])[delivery.event_id].body is None


@pytest.mark.django_db
@pytest.mark.usefixtures("receiver")
def test_event_from_removed_database_stays_pending_without_blocking_others():
    endpoint = EndpointFactory()
    lost, other = waiting(endpoint, 2)
    Event.objects.filter(pk=lost.event_id).update(outbox_alias="dropped")
    attempt(endpoint)
    assert len(attempts_of(other)) == 1
    lost.refresh_from_db()
    assert (lost.state, lost.attempts, lost.lease_token) == ("pending", 0, None)
