"""An operator withdraws wrong events and then recovers everyone."""

from datetime import timedelta

from django.utils import timezone
from playwright.sync_api import expect

from tests.support.actions.builders import OPERATOR
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.models import Delivery


def test_withdraw_and_recover_everyone(scene, inspector, operator):
    page = inspector.page
    since = f"{timezone.localtime() - timedelta(hours=1):%Y-%m-%dT%H:%M}"
    scene.webhook("acme", "Order sync")
    disable(OPERATOR, scene.webhook("books", "Accounting"), reason="failing")
    for tenant in ("acme", "books"):
        scene.orders(tenant, 1, 2)
    scene.work()

    def press(name):
        operator.main.get_by_role("button", name=name).click()

    operator.opens_the_overview()
    operator.logs_in()
    operator.opens("Withdraw events")
    page.get_by_label("Event types").fill("order.typo")
    page.get_by_label("Since").fill(since)
    press("Count")
    operator.reads("no events match")
    page.get_by_label("Event types").fill("order.*")
    page.get_by_label("Tenant ID").fill("acme")
    press("Count")
    press("Back")
    expect(page.get_by_label("Since")).to_have_value(since)
    expect(page.get_by_label("Until")).to_be_empty()
    press("Count")
    operator.reads("2 events selected", "for tenant acme", "Already delivered: 2")
    inspector.check("withdraw-counts")
    press("Withdraw events")
    operator.reads("2 of 2 withdrawn", "Already delivered: 2")

    operator.opens_the_overview()
    operator.opens("Recover everyone")
    page.get_by_label("Since").fill(since)
    page.get_by_label("Enable endpoints").check()
    press("Count")
    operator.reads("2 deliveries selected", "Endpoints to be enabled: 1")
    press("Recover everyone")
    operator.reads("The job has started")
    scene.work()
    page.reload()
    operator.reads("2 of 2 queued", "Endpoints enabled: 1")
    inspector.check("recover-all-result")
    assert Delivery.objects.filter(endpoint__tenant_id="books", state="delivered").count() == 2


def test_pause_and_resume_all_sending(scene, inspector, operator):
    scene.webhook("acme", "Order sync")
    scene.orders("acme", 1)
    scene.work()
    operator.opens_the_overview()
    operator.logs_in()
    inspector.check("overview-sending")

    operator.opens("Pause all sending")
    operator.main.get_by_role("button", name="Pause").click()
    scene.orders("acme", 2)
    scene.work()
    operator.reads("All sending is paused")
    inspector.check("overview-paused")
    assert Delivery.objects.filter(state="pending").count() == 1

    operator.opens("Resume sending")
    operator.main.get_by_role("button", name="Resume").click()
    operator.reads("Sending has resumed")
    scene.work()
    assert not Delivery.objects.filter(state="pending").exists()
