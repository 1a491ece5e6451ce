"""Support staff and a customer find out how late events were, and why a backlog is slow."""

from datetime import timedelta

from django.contrib.auth.models import Permission, User
from django.db.models import F
from django.utils import timezone
from playwright.sync_api import expect

from tests.browser.operator import NAME, PASSWORD, Operator
from tests.support.pages.admin import list_url, page_url
from tests.support.pipeline.driving import waiting
from tests.support.pipeline.factories import emit_for
from webhooks_app import create_portal_link
from webhooks_app.models import Delivery, EndpointState, OutboxEntry

SUPPORT = ("view_endpoint", "view_event", "view_delivery", "view_attempt", "change_endpoint")
WAIT = "It waited 2 minutes for its first attempt."
SUMMARY = "The longest wait for a first attempt was 2 minutes"
LIMIT = "concurrent requests are limited to 4, and a response takes about 3 s."


def test_late_events_and_a_backlog(scene, inspector):
    page = inspector.page
    endpoint = scene.webhook("acme", "Order sync")
    emit_for("acme", subject="order 1001")
    emitted_at = timezone.now() - timedelta(minutes=2)
    OutboxEntry.objects.update(recorded_at=emitted_at, occurred_at=emitted_at)
    scene.orders("acme", 1002, 1003)
    late = Delivery.objects.get(event__subject="order 1001")
    Delivery.objects.filter(pk=late.pk).update(created_at=emitted_at)
    late.refresh_from_db()
    waiting(endpoint, 8)
    Delivery.objects.update(due_at=F("due_at") - timedelta(seconds=30))
    # The requests stay open, and the worker alive, however long the test takes.
    later = timezone.now() + timedelta(hours=1)
    claims = {"lease": [later.timestamp(), 4]}
    EndpointState.objects.update(window=4, latency_ms=3_000, claims=claims, progress_at=later)

    user = User.objects.create_user(NAME, password=PASSWORD, is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename__in=SUPPORT))
    support = Operator(page)
    support.opens_the_overview()
    support.logs_in()
    page.goto(page_url("endpoint", endpoint.pk))
    support.reads(SUMMARY, LIMIT)
    inspector.check("late-endpoint-admin")
    page.goto(page_url("delivery", late.pk))
    support.reads(WAIT)
    inspector.check("late-delivery-admin")
    page.goto(list_url("delivery") + "?q=1001")
    support.reads("Arrived")
    inspector.check("late-search-admin")
    page.goto(list_url("event") + "?q=1001")
    support.reads("Arrived at Order sync")
    inspector.check("late-events-admin")
    page.goto(page_url("delivery", Delivery.objects.latest("pk").pk))
    support.reads("Waiting since")
    inspector.check("overdue-delivery-admin")
    page.get_by_role("link", name="Minimum concurrent requests").click()
    expect(page.get_by_label("Minimum concurrent requests")).to_be_in_viewport()

    page.context.clear_cookies()
    page.goto(create_portal_link("acme").url)
    for name, path, texts in (
        ("endpoint", f"{endpoint.public_id}/", [SUMMARY, LIMIT]),
        ("activity", f"{endpoint.public_id}/?period=24h", [SUMMARY]),
        ("delivery", f"deliveries/{late.public_id}/", [WAIT]),
        ("search", "deliveries/?q=1001", ["Arrived"]),
    ):
        page.goto(f"/portal/{path}")
        for text in texts:
            expect(page.get_by_role("main")).to_contain_text(text)
        inspector.check(f"late-{name}-portal")
