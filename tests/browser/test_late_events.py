"""Support staff and a customer find out how late events were, and why a backlog is slow."""

from datetime import timedelta

from django.contrib.auth.models import Permission, User
from django.db.models import F
from django.utils import timezone
from playwright.sync_api import expect

from tests.browser.operator import NAME, PASSWORD, Operator
from tests.support.pages.admin import page_url
from tests.support.pipeline.driving import waiting
from tests.support.pipeline.factories import emit_for
from webhooks_app import create_portal_link
from webhooks_app.models import Delivery, EndpointState, OutboxEntry

SUPPORT = ("view_endpoint", "view_event", "view_delivery", "view_attempt", "change_endpoint")
WAIT = "It waited 2 minutes for its first attempt."
SUMMARY = "The longest wait for a first attempt was 2 minutes"
LIMIT = "concurrent requests are limited to 4"


def test_late_events_and_a_backlog(scene, inspector):
    page = inspector.page
    endpoint = scene.webhook("acme", "Order sync")
    emit_for("acme", subject="order 1001")
    emitted_at = timezone.now() - timedelta(minutes=2)
    OutboxEntry.objects.update(recorded_at=emitted_at, occurred_at=emitted_at)
    scene.orders("acme", 1002, 1003)
    late = Delivery.objects.get(event__subject="order 1001")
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

    page.context.clear_cookies()
    page.goto(create_portal_link("acme").url)
    for name, path, texts in (
        ("endpoint", f"{endpoint.public_id}/", [SUMMARY, LIMIT]),
        ("activity", f"{endpoint.public_id}/?period=24h", [SUMMARY]),
        ("delivery", f"deliveries/{late.public_id}/", [WAIT]),
    ):
        page.goto(f"/portal/{path}")
        for text in texts:
            expect(page.get_by_role("main")).to_contain_text(text)
        inspector.check(f"late-{name}-portal")
