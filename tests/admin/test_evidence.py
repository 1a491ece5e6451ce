"""Delivery history is read-only and complete, and untrusted text in it is escaped."""

from typing import Any

import pytest
from django.contrib.auth import get_user_model
from django.contrib.auth.models import Permission
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import list_url, page_url
from webhooks_app.models import AuditEntry, Delivery, Event

pytestmark = pytest.mark.django_db
SCRIPT = "<img src=x onerror=alert(1)>"
BREAKOUT = '"><script>alert(2)</script>'
EVIDENCE = ["event", "delivery", "attempt", "auditentry", "outboxentry", "inboundevent"]


def evidence() -> dict[str, Any]:
    """Return one row of each kind, all of them full of markup."""
    about = rows.event(
        type=SCRIPT, subject=BREAKOUT, body=f'{{"data":"{SCRIPT}"}}'.encode(), tenant_id=SCRIPT
    )
    job = rows.delivery(rows.endpoint(description=BREAKOUT), about)
    seen = rows.attempt(
        job,
        reply_body=SCRIPT.encode(),
        reply_headers=[["Server", BREAKOUT]],
        event_type=SCRIPT,
        detail=BREAKOUT,
        url=f"https://{BREAKOUT}/",
    )
    audit = AuditEntry.objects.latest("id")
    AuditEntry.objects.filter(pk=audit.pk).update(
        details={SCRIPT: BREAKOUT}, tenant_id=SCRIPT, actor_id=BREAKOUT
    )
    entry = rows.entry(type=SCRIPT, body=SCRIPT.encode(), tenant_id=BREAKOUT)
    sent_to_us = rows.inbound(
        type=SCRIPT, event_id=BREAKOUT, body=SCRIPT.encode(), tenant_id=SCRIPT, headers={BREAKOUT: SCRIPT}
    )
    return {
        "event": about,
        "delivery": job,
        "attempt": seen,
        "auditentry": audit,
        "outboxentry": entry,
        "inboundevent": sent_to_us,
    }


@pytest.mark.slow
@pytest.mark.parametrize("model", [*EVIDENCE, "endpoint"])
def test_untrusted_markup_is_escaped(boss: Client, model: str) -> None:
    created = evidence()
    pk = created[model].pk if model in created else created["delivery"].endpoint_id
    shown = boss.get(page_url(model, pk)).content.decode()
    for html in (shown, boss.get(list_url(model)).content.decode()):
        assert SCRIPT not in html
        assert BREAKOUT not in html
        assert "<script>alert" not in html
    assert "&lt;" in shown


def test_response_is_shown_with_unprintable_bytes_escaped(boss: Client) -> None:
    body = b"caf\xc3\xa9 \xff\x00 \xe2\x80\xae gpj.exe\nsecond line"
    seen = rows.attempt(
        rows.delivery(rows.endpoint()), reply_body=body, reply_headers=[["X-A", "1"], ["X-A", "2"]]
    )
    html = boss.get(page_url("attempt", seen.pk)).content.decode()
    assert "café \ufffd\\u0000 \\u202e gpj.exe\nsecond line" in html
    assert "X-A: 1\nX-A: 2" in html
    assert "\u202e" not in html


@pytest.mark.parametrize("model", ["attempt", "outboxentry"])
def test_payload_fields_require_event_permission(staff: Any, model: str) -> None:
    """A receiver can echo the payload, and a short payload can be guessed from its digest."""
    attempt = rows.attempt(
        rows.delivery(rows.endpoint()), body_sha256=b"\xab" * 32, signature="v1,c2ln", reply_body=b"4711"
    )
    labels = {"subject": "4711-s", "identity_id": "4711-i", "owner_kind": "user", "owner_id": "4711-o"}
    row = attempt if model == "attempt" else rows.entry(body=b'{"pin":4711}', **labels)
    client = staff(f"view_{model}")
    html = client.get(page_url(model, row.pk)).content.decode()
    assert not [each for each in ("4711", "abababab", "v1,c2ln") if each in html]
    assert "order.paid" in html
    user = get_user_model().objects.get()
    user.user_permissions.add(Permission.objects.get(codename="view_event"))
    assert "4711" in client.get(page_url(model, row.pk)).content.decode()


def test_an_events_page_shows_the_exact_body(boss: Client) -> None:
    about = rows.event(body='{"n":"ü"}'.encode())
    assert "{&quot;n&quot;:&quot;ü&quot;}" in boss.get(page_url("event", about.pk)).content.decode()


@pytest.mark.parametrize("model", EVIDENCE)
def test_history_cannot_be_added_changed_or_deleted(boss: Client, model: str) -> None:
    row = evidence()[model]
    assert boss.post(page_url(model, row.pk), {"state": "delivered"}).status_code == 403
    assert boss.get(f"/admin/webhooks_app/{model}/add/").status_code == 403
    assert (
        boss.post(reverse(f"admin:webhooks_app_{model}_delete", args=[row.pk]), {"post": "yes"}).status_code
        == 403
    )
    sent = {"action": "delete_selected", "_selected_action": [row.pk], "post": "yes"}
    boss.post(list_url(model), sent)
    assert type(row).objects.filter(pk=row.pk).exists()


@pytest.mark.parametrize("model", EVIDENCE)
def test_page_query_count(boss: Client, model: str, django_assert_max_num_queries: Any) -> None:
    row = evidence()[model]
    boss.get(page_url(model, row.pk))  # Django caches content types.
    with django_assert_max_num_queries(12 if model == "delivery" else 10):
        assert boss.get(page_url(model, row.pk)).status_code == 200


def test_lists_do_not_fetch_bodies(boss: Client, django_assert_max_num_queries: Any) -> None:
    evidence()
    for model, columns in {
        "attempt": ("reply_body", "reply_headers"),
        "event": ("body",),
        "outboxentry": ("body",),
        "inboundevent": ("body", "headers"),
    }.items():
        with django_assert_max_num_queries(10) as captured:
            boss.get(list_url(model))
        read = " ".join(each["sql"] for each in captured.captured_queries)
        assert not [name for name in columns if f'"{name}"' in read]


def test_replay_selected_deliveries(boss: Client) -> None:
    endpoint = rows.endpoint()
    jobs = [rows.delivery(endpoint, rows.event(), state="exhausted", finished_at=rows.NOW) for _ in range(2)]
    Event.objects.update(occurred_at=timezone.now(), recorded_at=timezone.now())
    sent = {"action": "send_again", "_selected_action": [job.pk for job in jobs]}
    response = boss.post(list_url("delivery"), sent, follow=True)
    assert ": 2 queued." in response.content.decode()
    assert list(Delivery.objects.values_list("state", flat=True)) == ["pending", "pending"]
    assert AuditEntry.objects.latest("id").action == "webhook.replayed"


def test_replay_to_unavailable_endpoint_shows_an_error(boss: Client) -> None:
    endpoint = rows.endpoint()
    job = rows.delivery(endpoint, state="exhausted")
    endpoint.state.__class__.objects.update(enabled=False)
    response = boss.post(
        list_url("delivery"), {"action": "send_again", "_selected_action": [job.pk]}, follow=True
    )
    assert "disabled" in response.content.decode()
    job.refresh_from_db()
    assert job.state == "exhausted"


def test_replay_requires_change_permission(staff: Any) -> None:
    job = rows.delivery(rows.endpoint(), state="exhausted")
    client = staff("view_delivery")
    client.post(list_url("delivery"), {"action": "send_again", "_selected_action": [job.pk]})
    job.refresh_from_db()
    assert job.state == "exhausted"
