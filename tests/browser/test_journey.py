"""An operator sees that an endpoint fails, finds out why, and gets its events through."""

from tests.browser.inspector import Inspector
from tests.browser.operator import Operator
from tests.browser.scene import HEALTHY, Scene, usual_day
from tests.support.pages.admin import list_url


def test_from_the_overview_to_the_recovery(scene: Scene, inspector: Inspector, operator: Operator) -> None:
    usual_day(scene)
    operator.opens_the_overview()
    inspector.check("login")
    operator.logs_in()
    operator.reads("1 of 4 endpoints is failing", "acme's server returned 500", "Working again")
    inspector.check("overview")
    operator.goes_to(list_url("endpoint"))
    operator.reads("Failing", "Working", "Paused")
    inspector.check("webhooks")

    operator.opens("acme · Order sync")
    operator.reads("Failing since", "order 4716")
    inspector.check("webhook")
    operator.copies_the_note()
    operator.opens("30 days")
    operator.reads("Failing since", "Response time")
    inspector.check("webhook-month")
    operator.opens("Settings")
    operator.reads("Endpoint URL", "Advanced options")
    inspector.check("webhook-settings")
    operator.opens("Overview")
    operator.opens_the_newest_failure()
    operator.reads("Failed:", "database is locked", '"order": 4716')
    inspector.check("delivery")

    operator.opens("acme · Order sync")
    operator.sends_a_test()
    operator.reads("Test failed: HTTP status 500", "Failing since")
    inspector.check("webhook-tested")
    scene.set_response("acme", HEALTHY)
    operator.sends_a_test()
    operator.reads(
        "Test succeeded: HTTP status 200",
        "A test succeeded, but the latest real event failed. 6 events were missed",
    )

    operator.asks_to_recover()
    operator.reads("Since the first failure")
    inspector.check("recover")
    operator.recovers("since the first failure")
    operator.reads("0 of 6 queued")
    inspector.check("recover-progress")
    scene.work()
    operator.reads("6 of 6 delivered", "Finished")
    inspector.check("recover-done")
    operator.goes_to(list_url("delivery"))
    operator.reads("order 4716", "Delivered", "Waiting", "The endpoint is paused.")
    inspector.check("deliveries")
    operator.opens("Failed")
    operator.reads("order 13", "elm · Orders")
    operator.goes_to(list_url("event"))
    operator.reads("order.paid", "order 4716", "cedar")
    inspector.check("events")

    operator.opens_the_overview()
    operator.reads("Some events were missed")
    assert scene.receiver.count("acme") == 10 + 6 + 2 + 6
