"""The portal in Firefox."""

import threading

from tests.browser.customer import HOME, catalog
from tests.browser.firefox import open_firefox
from tests.browser.habit_forms import READ_TYPES
from tests.browser.habits import Server
from tests.browser.scene import BROKEN, HEALTHY
from tests.portal.layouts import GUIDE, override_templates, use_documented_policy
from tests.support.manual import find_example
from webhooks_app import endpoints
from webhooks_app.models import Endpoint

__all__ = ["catalog"]

READ_COLORS = """[...document.querySelectorAll(".wh *")].map((element) => {
  const { color, backgroundColor, borderColor } = getComputedStyle(element);
  return [color, backgroundColor, borderColor];
})"""
DARK_LAYOUT = """<!doctype html>
<html lang="en">
<head><title>Shop</title>
<style>:root { --wh-bg: #fffdf7; --wh-fg: #222 } RULES</style>{{ portal.head }}</head>
<body class="dark" style="background: #222"><main>{{ portal.navigation }}{{ portal.content }}</main></body>
</html>"""


def test_customers_journey(scene, live_server, tmp_path, monkeypatch):
    server = Server(monkeypatch)
    with open_firefox(tmp_path / "profile", live_server.url, {}) as customer:
        scene.work()
        customer.opens(HOME)
        customer.presses("Add endpoint")
        customer.reads("Step 1 of 3")
        customer.types("url", scene.receiver.url("acme"))
        customer.types("description", "Order sync")
        customer.presses("order.*")
        server.may_respond.clear()
        slow_response = threading.Timer(2, server.may_respond.set)
        slow_response.start()
        customer.double_clicks("Add endpoint", pause_ms=400)
        slow_response.join()
        customer.reads("Copy the secret", "whsec_")
        assert server.submissions == 1
        customer.save_screenshot("secret")
        customer.presses("Send test event")
        customer.reads("Order sync is ready")

        original = endpoints.update(Endpoint.objects.get(), policy_overrides={"waits": []})
        scene.set_response("acme", BROKEN)
        scene.orders("acme", 1, 2)
        scene.set_response("acme", HEALTHY)
        customer.presses("Go to Order sync")
        customer.reads("Failing since", "order 2")
        customer.save_screenshot("endpoint")
        customer.presses("order.paid")
        customer.reads("database is locked")
        customer.presses("Resend")
        customer.reads("Resent successfully.")

        customer.opens(f"{HOME}{original.public_id}/settings/")
        customer.presses("order.paid")
        customer.opens(f"{HOME}events/")
        customer.driver.go_back()
        shown = customer.evaluate(READ_TYPES)
        customer.presses("Save changes")
        customer.reads("Saved.")
        assert Endpoint.objects.get().events == (["order.*"] if len(shown) == 2 else shown)

        customer.presses("Actions")
        customer.presses("Duplicate")
        customer.reads("Copy of Order sync")
        customer.types("url", scene.receiver.url("staging"))
        customer.save_screenshot("duplicate")
        customer.presses("Add endpoint")
        customer.reads("Signing secret for Copy of Order sync")
        assert len({str(endpoint.events) for endpoint in Endpoint.objects.all()}) == 1


def test_sites_dark_colors_apply_without_style_queries(scene, live_server, settings, tmp_path):
    layout = DARK_LAYOUT.replace("RULES", find_example(GUIDE, "color-scheme: dark").source)
    override_templates(settings, tmp_path, {"portal/layout.html": layout})
    use_documented_policy(settings)
    colors = []
    for has_queries in (True, False):
        preferences = {"layout.css.style-queries.enabled": has_queries}
        with open_firefox(tmp_path / f"profile-{has_queries}", live_server.url, preferences) as customer:
            scene.work()
            customer.opens(f"{HOME}add/")
            colors.append(customer.evaluate(READ_COLORS))
            customer.save_screenshot(f"dark-{'with' if has_queries else 'without'}-style-queries")
    assert colors[0] == colors[1]
    assert "rgb(238, 238, 238)" in colors[0][0]
