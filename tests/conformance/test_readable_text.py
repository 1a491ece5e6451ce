"""Text for people stays readable in chat messages, emails and pages, and cannot mislead."""

import json
from typing import Any

import pytest
from django.core import mail
from django.urls import reverse

from tests.conformance.consumer import Consumer
from tests.support.net.servers import reply
from webhooks_app import endpoints
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.ops.alerts.sending import send_alerts
from webhooks_app.pages.texts import render_text

pytestmark = pytest.mark.django_db

UNCHANGED = [
    "注文\u3000通知",
    "12\u00a0€, 3\u202f000, 1\u2009km",
    "\u0645\u06cc\u200c\u0631\u0648\u0645 \u05e9\u05dc\u05d5\u05dd\u200f! \u0600\u0661\u061c",
    "Donau\u00addampfer e\u0301",
    "\u0e44\u0e17\u0e22\u200b\u0e14\u0e35",
    "\U0001fa77 \U0001fae9 👩\u200d👧 \u2764\ufe0f \uf8ff \U00031350",
    "🏴\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",
]
CHANGED = {
    "one\ntwo\r\nthree\u2028four\tfive\x85six": "one two three four five six",
    "call \u202a+49 30\u202c or \u2068Ann\u2069 \u2067now": "call +49 30 or Ann now",
    "photo \u202egpj.exe \u202dx": r"photo \u202egpj.exe \u202dx",
    "\x1b[31m hidden\U000e0041": r"\u001b[31m hidden\U000e0041",
}
TEXTS = [*((text, text) for text in UNCHANGED), *CHANGED.items()]


def get_owner_emails(endpoint: Any) -> list[str]:
    return ["it@acme.example"]


def test_chat_messages(consumer: Consumer, emit: Any):
    for name in ("slack", "discord", "teams"):
        endpoints.create(f"{consumer.url}/{name}", ["*"], platform=True, format=name)
    emit({"text": [text for text, _ in TEXTS]})
    requests = sorted(consumer.requests, key=lambda request: request.line)
    discord, slack, teams = (json.loads(request.body) for request in requests)
    expected = [f"text.{index}: {shown}" for index, (_, shown) in enumerate(TEXTS)]
    assert discord["content"].split("\n")[2:-2] == expected
    assert slack["blocks"][1]["text"]["text"].split("\n") == expected
    card = teams["attachments"][0]["content"]["body"]
    assert [block["inlines"][0]["text"] for block in card[1:-1]] == expected


def test_slack_fallback_has_the_fields_without_markup(consumer: Consumer, emit: Any):
    endpoints.create(consumer.url, ["*"], platform=True, format="slack")
    emit({"total": 7, "to": "ann@example.com", "note": "`\u202a`` @channel <!here>", "long": ["x" * 400] * 9})
    text = json.loads(consumer.requests[0].body)["text"]
    assert text.startswith("order.paid\n```\ntotal: 7\nto: ann@example.com\n")
    assert (text.count("``"), "@channel" in text, "<" in text, len(text) <= 2_000) == (2, False, False, True)


@pytest.mark.slow
@pytest.mark.parametrize(("text", "shown"), [TEXTS[0], TEXTS[2], TEXTS[5], *CHANGED.items()])
def test_emails_and_pages(
    text: str, shown: str, product: Any, consumer: Consumer, emit: Any, client: Any, django_user_model: Any
):
    product(
        OWNER_EMAILS=f"{__name__}.get_owner_emails",
        ACTOR_RESOLVER="tests.support.pages.portal_fixtures.actor_of",
    )
    endpoint, _ = endpoints.create(consumer.url, ["*"], "acme")
    type(endpoint).objects.update(description=text)
    consumer.answer(reply("410 Gone"))
    emit()
    send_owner_emails()
    [message] = mail.outbox
    assert message.subject.endswith(" ".join(shown.split()))
    assert message.message().as_bytes()
    client.force_login(django_user_model.objects.create_superuser("admin@acme"))
    for url in (
        reverse("webhooks_portal:webhook", args=[endpoint.public_id]),
        reverse("admin:webhooks_app_endpoint_changelist"),
    ):
        page = client.get(url, follow=True).content.decode()
        assert shown in page
        assert "\u202e" not in page


def test_response_keeps_its_lines():
    assert ">a\nb\nc\n\t注文\u3000\\u202a<" in render_text("a\r\nb\rc\n\t注文\u3000\u202a")


def test_alert_names_the_tenant(product: Any, consumer: Consumer, emit: Any, clock: Any):
    tenant = "注文\u3000\U0001fa77"
    product(ALERT_EMAILS=["ops@example.com"])
    endpoints.create(consumer.url, ["*"], tenant)
    consumer.answer(reply("410 Gone"))
    emit(tenant=tenant)
    for _ in range(2):
        clock.advance(minutes=16)
        send_alerts()
    assert tenant in mail.outbox[0].subject
    assert tenant in mail.outbox[0].body
