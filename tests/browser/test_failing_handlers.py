"""An operator follows the overview from a failing handler to its repair."""

from django.db.models.functions import Now

from webhooks_app.inbound import webhook_handler
from webhooks_app.inbound.processing import process_due
from webhooks_app.models import InboundEvent


def test_operator_repairs_a_failing_handler(scene, inspector, operator, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "INBOUND_SECRETS": {"stripe": "whsec_x"}}
    orders = {}

    @webhook_handler("stripe")
    def paid(webhook):
        orders[webhook.id].append("paid")

    scene.webhook("acme", "Order sync")
    scene.orders("acme", 1)
    scene.work()
    event = InboundEvent.objects.create(provider="stripe", event_id="evt_1", type="invoice.paid", body=b"{}")
    for _ in range(4):
        InboundEvent.objects.update(next_at=Now())
        process_due()

    operator.opens_the_overview()
    operator.logs_in()
    operator.reads("Some webhooks from providers have not been handled", f"such as event {event.pk}")
    inspector.check("overview-failing-handler")
    inspector.page.get_by_role("link", name="failing", exact=True).click()
    inspector.page.wait_for_url("**state=failing*")
    orders["evt_1"] = []
    inspector.page.locator("input.action-select").check()
    inspector.page.locator("select[name=action]").select_option(label="Process again")
    inspector.page.locator("button[name=index]").click()
    inspector.page.locator(".messagelist").wait_for()
    process_due()
    assert orders == {"evt_1": ["paid"]}
