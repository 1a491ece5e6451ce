"""The delivery changelist: state labels, filters and search."""

import re
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.utils import timezone
from django.utils.html import strip_tags

from tests.support.pages import rows
from tests.support.pages.admin import list_url, listed, page_url
from webhooks_app.actions.jobs.bulk_retry import STATUSES
from webhooks_app.admin import base
from webhooks_app.admin.deliveries import STATUS_LABELS
from webhooks_app.core.states import ERRORS, State
from webhooks_app.models import Delivery, EndpointState
from webhooks_app.pages.deliveries import ERROR_LABELS, STATUS_STYLES

pytestmark = pytest.mark.django_db

HOUR = timedelta(hours=1)
LINK = re.compile('href="([^"]*)">(Newer|Older)<')


def shown(client: Client, **query: Any) -> list[Any]:
    """Return the rows of the list, as it shows them."""
    rows: list[Any] = client.get(list_url("delivery"), query).context["cl"].rows
    return rows


def ended(state: str, **fields: Any) -> Delivery:
    """Create a delivery in the specified final state."""
    return rows.delivery(rows.endpoint(), state=state, **{"finished_at": timezone.now(), **fields})


def test_autocomplete_ignores_changelist_ordering(boss: Client, django_assert_max_num_queries: Any) -> None:
    """The `finished_at` index covers only failed deliveries, and only the changelist filters for them."""
    of = {"app_label": "webhooks_app", "model_name": "attempt", "field_name": "delivery", "term": ""}
    ended("exhausted")
    with django_assert_max_num_queries(20) as captured:
        assert boss.get("/admin/autocomplete/", {**of, "state": "failed"}).json()["results"]
    assert not [each for each in captured.captured_queries if '"finished_at" DESC' in each["sql"]]


@pytest.mark.slow
def test_each_state_has_a_label_and_a_filter(boss: Client) -> None:
    """A delivery is held if its endpoint is paused, disabled or suspended, or keeps failing."""
    holds = [{"paused_at": rows.NOW}, {"enabled": False}, {"held_from": rows.NOW}, {"breaker": "open"}]
    held = [rows.delivery(rows.endpoint(), last_error="timeout", attempts=1) for _ in holds]
    for row, fields in zip(held, holds, strict=True):
        EndpointState.objects.filter(pk=row.endpoint_id).update(**fields)
    waiting = rows.delivery(rows.endpoint())
    retrying = rows.delivery(rows.endpoint(), last_error="timeout", attempts=1)
    ends = {state.value: ended(state.value).pk for state in State if state != "pending"}
    found = {
        "held": [row.pk for row in held],
        "waiting": [waiting.pk],
        "retrying": [retrying.pk, *(row.pk for row in held)],
        "delivered": [ends.pop("delivered")],
        "cancelled": [ends.pop("cancelled")],
        "failed": list(ends.values()),
    }
    assert found.keys() == STATUS_STYLES.keys()
    for state, keys in found.items():
        assert sorted(listed(boss, "delivery", state=state)) == sorted(keys), state
        # Only the delivery to the disabled endpoint is labeled as held, because it gets no retry.
        labels = {"retrying", "held"} if state in {"retrying", "held"} else {state}
        assert {row.state for row in shown(boss, state=state)} == labels


def test_last_response_has_a_readable_label(boss: Client, staff: Callable[..., Client]) -> None:
    arrived, lost = ended("delivered", attempts=1), ended("exhausted", attempts=2, last_error="status_5xx")
    rows.attempt(arrived, status="succeeded", error="", http_status=204)
    rows.attempt(lost, number=1, error="timeout", http_status=None)
    rows.attempt(lost, number=2, http_status=503)
    EndpointState.objects.filter(pk=rows.delivery(rows.endpoint()).endpoint_id).update(paused_at=rows.NOW)
    expected_text = [
        "The endpoint is paused.",
        "Their server returned 503 Service Unavailable.",
        "204 in 12 ms",
    ]
    assert [row.response for row in shown(boss)] == expected_text
    others = [row.response for row in shown(staff("view_delivery"))]
    assert others == [expected_text[0], "Their server returned an error.", ""], "attempts are not theirs"


def test_names_are_shown_instead_of_ids(boss: Client, staff: Callable[..., Client]) -> None:
    about = rows.event(subject="order 4711")
    row = rows.delivery(rows.endpoint(tenant_id="birch", description="Order sync"), about)
    page = boss.get(list_url("delivery")).content.decode()
    assert all(text in strip_tags(page) for text in ("order.paid", "order 4711", "birch · Order sync"))
    assert row.public_id not in page
    page = staff("view_delivery").get(list_url("delivery")).content.decode()
    assert "order 4711" not in page
    assert about.public_id in page
    page = boss.get(list_url("delivery"), {"q": row.endpoint.public_id}).content.decode()
    assert "birch · Order sync<span" in page, "the list says whose deliveries it shows"


def test_period_filter_uses_finish_time_for_failed_deliveries(boss: Client) -> None:
    now = timezone.now()
    old = ended("exhausted", created_at=now - 30 * HOUR, finished_at=now - HOUR / 2)
    older = ended("exhausted", created_at=now - 3 * HOUR, finished_at=now - 2 * HOUR)
    new = ended("delivered", created_at=now - HOUR / 2)
    assert listed(boss, "delivery", period="1h") == [new.pk]
    assert listed(boss, "delivery", period="24h") == [new.pk, older.pk]
    assert listed(boss, "delivery", period="1h", state="failed") == [old.pk]
    assert listed(boss, "delivery", state="failed") == [old.pk, older.pk], "the last to fail comes first"
    assert len(listed(boss, "delivery", period="'; --")) == 3


def test_truncated_results_show_a_notice(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(3):
        ended("delivered")
    expected_text = "records were checked"
    assert expected_text not in boss.get(list_url("delivery"), {"state": "delivered"}).content.decode()
    monkeypatch.setattr(base, "MAX_SCANNED_ROWS", 2)
    assert (
        f"newest 2 {expected_text}" in boss.get(list_url("delivery"), {"state": "delivered"}).content.decode()
    )


def test_pagination_links(boss: Client) -> None:
    endpoint = rows.endpoint()
    for _ in range(101):
        rows.delivery(endpoint)
    pages = [boss.get(list_url("delivery"), {"state": "waiting", "p": page}) for page in (1, 2, 3)]
    links = [LINK.findall(page.content.decode()) for page in pages]
    first, second, third = (f"?state=waiting&amp;p={number}" for number in (1, 2, 3))
    assert links == [
        [(second, "Older")],
        [(first, "Newer"), (third, "Older")],
        [(second, "Newer")],
    ]
    assert LINK.findall(boss.get(list_url("delivery"), {"state": "failed"}).content.decode()) == []


def test_every_code_has_a_name() -> None:
    assert ERROR_LABELS.keys() == ERRORS
    assert STATUS_LABELS.keys() == STATUSES.keys() - {"dead"}


def test_endpoint_names_require_view_permission(staff: Callable[..., Client]) -> None:
    row = rows.delivery(rows.endpoint(description="Order sync"))
    for permissions, is_named in (["view_delivery"], False), (["view_delivery", "view_endpoint"], True):
        client = staff(*permissions)
        for page in (list_url("delivery"), page_url("delivery", row.pk)):
            assert ("Order sync" in client.get(page).content.decode()) == is_named
