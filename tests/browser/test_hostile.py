"""Untrusted responses and names are escaped and do not break the layout."""

from tests.browser.inspector import Inspector
from tests.browser.operator import Operator
from tests.browser.scene import Scene
from tests.support.net.receiver import Post, Reply
from tests.support.pages.admin import list_url, page_url
from webhooks_app.models import Attempt

SCRIPT = "<script>alert(1)</script>"
# Response bodies and the text that pages show for them.
RESPONSES = {
    SCRIPT: SCRIPT,
    "\x1b[31mred\x00 \u202eevil": r"\u001b[31mred\u0000 \u202eevil",
    '{"' + SCRIPT + r'": "\u0000\u202e"}': f'"{SCRIPT}": "\\u0000\\u202e"',
    "😀" * 1024: "😀" * 100,
    "W" * 4096: "W" * 400,  # The layout check uses the last, widest body.
}


def test_responses_and_names_are_escaped(scene: Scene, inspector: Inspector, operator: Operator) -> None:
    bodies = iter(RESPONSES)

    def respond(_: Post) -> Reply:
        return Reply(500, headers={"X-Note": SCRIPT}, body=next(bodies).encode())

    scene.receiver.on("mallory", respond)
    name = f"{SCRIPT} {'W' * 200} \u202e"
    webhook = scene.webhook("mallory", name)
    for _ in RESPONSES:
        scene.orders("mallory", 1, subject=name)
    operator.opens_the_overview()
    operator.logs_in()
    operator.reads(SCRIPT)
    inspector.check("hostile-overview")
    attempts = list(Attempt.objects.order_by("created_at"))
    for attempt, shown in zip(attempts, RESPONSES.values(), strict=True):
        for url in (page_url("delivery", attempt.delivery_id), page_url("attempt", attempt.pk)):
            operator.goes_to(url)
            operator.reads(shown, f"X-Note: {SCRIPT}")
    pages = {
        "delivery": page_url("delivery", attempts[-1].delivery_id),
        "attempt": page_url("attempt", attempts[-1].pk),
        "webhook": page_url("endpoint", webhook.pk),
        "webhooks": list_url("endpoint"),
        "deliveries": list_url("delivery"),
        "events": list_url("event"),
    }
    for page, url in pages.items():
        operator.goes_to(url)
        inspector.check(f"hostile-{page}")
