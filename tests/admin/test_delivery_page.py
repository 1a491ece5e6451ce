"""A delivery's page shows its state, failure cause and responses, and has buttons to send it again."""

import re
from collections.abc import Callable

import pytest
from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import page_url
from webhooks_app.core.states import DELIVERED, EXHAUSTED
from webhooks_app.models import Delivery
from webhooks_app.pages import texts

from .overview import text

pytestmark = pytest.mark.django_db

HOSTILE = b'{"error": "<script>alert(1)</script>\\u202e\\u001b[31m"}'


@pytest.fixture
def lost() -> Delivery:
    event = rows.event(occurred_at=timezone.now())
    job = rows.delivery(rows.endpoint(description="Order sync"), event)
    Delivery.objects.filter(pk=job.pk).update(
        state=EXHAUSTED, finished_at=timezone.now(), attempts=2, last_error="status_5xx"
    )
    for number in (1, 2):
        rows.attempt(job, number=number, reply_headers=[["Server", "nginx"]], reply_body=HOSTILE)
    return job


def test_failed_delivery(boss: Client, lost: Delivery) -> None:
    page_text = text(boss, page_url("delivery", lost.pk))
    assert "Failed: acme's server returned 500 Internal Server Error." in page_text
    assert "order.paid to acme · Order sync" in page_text
    assert 'Response 500 Internal Server Error Server: nginx { "error":' in page_text
    assert re.search(r'Request POST https://\S+ .* webhook-id: \S+ .* { "data": { "n": 1 } }', page_text)


def test_other_deliveries_of_the_event_are_listed(boss: Client, lost: Delivery) -> None:
    rows.delivery(rows.endpoint(description="Invoices"), lost.event, state=DELIVERED)
    page_text = text(boss, page_url("delivery", lost.pk))
    assert re.search(r"Other deliveries of this event .* acme · Invoices Delivered", page_text)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (b'{"error": "database is locked", "trace": "b7"}', "database is locked"),
        (b'{"error": {"message": "no such order"}}', "no such order"),
        (b'{"errors": [1]}', ""),
        (b"out of disk", "out of disk"),
        (b"<html><title>Oops</title>", ""),
        (b"x" * 500, ""),
        (b'{"error": "a\\u202eb"}', "a\\u202eb"),
        (b"", ""),
    ],
)
def test_error_message_is_extracted_from_the_response(body: bytes, expected: str) -> None:
    assert texts.extract_error_message(body) == expected


@pytest.mark.parametrize(
    ("values", "headline"),
    [
        ({"state": DELIVERED}, "Delivered"),
        ({"state": "pending"}, "Retrying"),
        ({"state": "cancelled"}, "cancelled"),
    ],
)
def test_page_renders_in_each_state(
    boss: Client, lost: Delivery, values: dict[str, str], headline: str
) -> None:
    Delivery.objects.filter(pk=lost.pk).update(**values)
    assert headline in text(boss, page_url("delivery", lost.pk))


def test_response_is_escaped(boss: Client, lost: Delivery) -> None:
    page = boss.get(page_url("delivery", lost.pk)).content.decode()
    assert "&lt;script&gt;alert" in page
    assert not {"<script>alert", "\u202e", "\x1b"} & set(re.findall(r"<script>alert|\u202e|\x1b", page))


def test_responses_and_payloads_require_event_permission(
    staff: Callable[..., Client], lost: Delivery
) -> None:
    """A response can echo the event and belongs to an attempt, so it requires both permissions."""
    staff_clients = {
        staff("view_delivery"): (False, False, False),
        staff("view_delivery", "view_event"): (False, False, False),
        staff("view_delivery", "view_attempt"): (True, False, False),
        staff("view_delivery", "view_attempt", "view_event"): (True, True, True),
    }
    for client, seen in staff_clients.items():
        page_text = text(client, page_url("delivery", lost.pk))
        assert "server returned" in page_text
        assert ("after 1" in page_text, "nginx" in page_text, '"n": 1' in page_text) == seen
        assert "Resend" not in page_text


def test_deeply_nested_response_is_not_indented() -> None:
    """Indented, 8 kB of brackets become megabytes."""
    assert len(texts.render_body(b"[" * 4_000 + b"]" * 4_000)) < 10_000
    assert "\n  1" in texts.render_body(b"[1]")


def test_resend_and_replay_buttons(boss: Client, lost: Delivery) -> None:
    page = boss.get(page_url("delivery", lost.pk)).content.decode()
    forms = re.findall(r'<form method="post" action="([^"]+)">(.*?)</form>', page, re.DOTALL)
    [(action, form)] = [each for each in forms if "Replay" in each[1]]
    values = dict(re.findall(r'name="(\w+)" value="([^"]*)"', form))
    response = boss.post(action, values, follow=True)
    assert "1 queued" in response.content.decode()
    assert Delivery.objects.get(pk=lost.pk).state == "pending"
    assert response.request["PATH_INFO"] == page_url("delivery", lost.pk)
    elsewhere = boss.post(action, {**values, "next": "https://evil.example/"})
    assert elsewhere["Location"] == action
