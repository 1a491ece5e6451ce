"""Topic subscriptions and rejected records in the admin."""

from typing import Any

import pytest
from django.test import Client

from tests.support.api.rows import subscription
from tests.support.pages.admin import list_url, listed, page_url
from webhooks_app.models import RefusedRecord, TopicSubscription

pytestmark = pytest.mark.django_db
SCRIPT = "<script>alert(1)</script>"


def rejected_record(of: TopicSubscription) -> RefusedRecord:
    values = {"record_id": SCRIPT, "reason": SCRIPT, "body": SCRIPT.encode(), "size": 25}
    return RefusedRecord.objects.create(subscription=of, refused_at=of.created_at, **values)


def test_menu_entry_requires_topic_sources(boss: Client, settings: Any) -> None:
    assert "Topic subscriptions" not in boss.get("/admin/").content.decode()
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TOPIC_SOURCES": ["redis"]}
    assert "Topic subscriptions" in boss.get("/admin/").content.decode()


def test_page_shows_status_and_rejected_records(boss: Client) -> None:
    row = subscription()
    TopicSubscription.objects.update(owner="node-7:42", lag=1234, error="unauthorized NOAUTH")
    record = rejected_record(row)
    for page in (list_url("topicsubscription"), page_url("topicsubscription", row.pk)):
        html = boss.get(page).content.decode()
        assert [each for each in ("node-7:42", "1234", "unauthorized NOAUTH") if each not in html] == []
    assert listed(boss, "refusedrecord", q=row.public_id) == [record.pk]
    assert listed(boss, "refusedrecord", q="sub_x") == []
    html = boss.get(page_url("refusedrecord", record.pk)).content.decode()
    assert SCRIPT not in html
    assert "&lt;script&gt;" in html


def test_pause_resume_and_delete(boss: Client) -> None:
    row = subscription()
    for action, left in (
        ("pause_selected", [False]),
        ("resume_selected", [True]),
        ("delete_subscriptions", []),
    ):
        sent = {"action": action, "_selected_action": [row.pk], "selected": row.pk}
        assert (
            "Action completed for 1 item."
            in boss.post(list_url("topicsubscription"), sent, follow=True).content.decode()
        )
        assert list(TopicSubscription.objects.values_list("enabled", flat=True)) == left


def test_permissions(staff: Any) -> None:
    row = subscription()
    record = rejected_record(row)
    assert staff("view_delivery").get(page_url("topicsubscription", row.pk)).status_code == 403
    reader = staff("view_endpoint")
    assert (
        "&lt;script&gt;alert(1)&lt;/script&gt;</pre>"
        not in reader.get(page_url("refusedrecord", record.pk)).content.decode()
    )
    reader.post(list_url("topicsubscription"), {"action": "pause_selected", "_selected_action": [row.pk]})
    assert TopicSubscription.objects.get().enabled


def test_rejected_records_page_title(boss: Client) -> None:
    assert "<h1>Rejected records</h1>" in boss.get("/admin/webhooks_app/refusedrecord/").text
