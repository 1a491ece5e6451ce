"""Alerts describe the current state of the delivery rows and name the affected endpoints."""

import json
from collections.abc import Callable

import pytest
from django.core import mail

from tests.support.api import rows
from tests.support.pipeline.driving import committed, run_pipeline, waiting
from tests.support.pipeline.fixtures import clock, receiver
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Endpoint, EndpointState, TopicSubscription

from .alerting import CHAT, OPERATOR, chat, pass_by, wanted, webhooks

__all__ = ["chat", "clock", "pass_by", "receiver", "wanted"]

pytestmark = committed

Call = Callable[..., None]
NO_RETRIES = {"policy_overrides": {"waits": []}}


@pytest.fixture(autouse=True)
def _site_url(network: Call) -> None:
    network(SITE_URL="https://shop.example")


def link(endpoint: Endpoint) -> str:
    return f"https://shop.example/admin/webhooks_app/endpoint/{endpoint.pk}/change/"


def test_recovered_endpoint_is_not_reported_for_the_failures_of_another(
    receiver: Receiver, pass_by: Call
) -> None:
    fixed, broken = webhooks(2, receiver, **NO_RETRIES)
    receiver.always(broken, reply(302))
    waiting(fixed, 2)
    pass_by(4)
    receiver.always(fixed, reply(200))
    replay(OPERATOR, fixed, event_ids=[each.event.public_id for each in fixed.deliveries.all()])
    pass_by(20, step=5)
    [message] = mail.outbox
    assert "answers 500" not in message.body
    assert fixed.public_id not in message.body
    assert "3 events no longer being retried" in message.body
    assert f"- {broken.public_id} is failing.\n{link(broken)}\n" in message.body


def test_fixed_endpoint_is_not_described_as_failing(receiver: Receiver, pass_by: Call) -> None:
    [endpoint] = webhooks(1, receiver, **NO_RETRIES)
    pass_by(4)
    receiver.always(endpoint, reply(200))
    waiting(endpoint)
    pass_by(20, step=5)
    [message] = mail.outbox
    assert "Deliveries are succeeding again. Start a recovery to send the missed events." in message.body
    assert "must fix" not in message.body


def test_410_alert_says_that_the_endpoint_was_disabled(receiver: Receiver, pass_by: Call) -> None:
    [endpoint] = webhooks(1, receiver, reply(410))
    pass_by(20, step=4)
    assert f"{endpoint.public_id} was disabled automatically" in mail.outbox[0].body


def test_endpoint_that_is_disabled_after_an_alert_is_reported_again(
    receiver: Receiver, pass_by: Call
) -> None:
    [endpoint] = webhooks(1, receiver, **NO_RETRIES)
    waiting(endpoint, 2)
    pass_by(25, step=5)
    EndpointState.objects.update(enabled=False, disabled_reason="failing", disabled_at=db_now("default"))
    pass_by(25, step=5)
    assert [each.subject for each in mail.outbox[1:]] == ["acme: 1 endpoint was disabled automatically."]


def test_failures_after_an_alert_are_reported_when_the_endpoint_is_paused(
    receiver: Receiver, pass_by: Call
) -> None:
    [endpoint] = webhooks(1, receiver, **NO_RETRIES)
    waiting(endpoint, 2)
    pass_by(25, step=5)
    waiting(endpoint)
    run_pipeline()
    EndpointState.objects.update(paused_at=db_now("default"))
    pass_by(25, step=5)
    assert mail.outbox[1].subject.startswith("acme: 1 event could not be delivered")


def test_failing_subscription_is_reported_until_it_is_resolved(pass_by: Call) -> None:
    subscription = rows.subscription()
    TopicSubscription.objects.update(error="connect")
    pass_by(25, step=5)
    assert f"{subscription.public_id}: The topic cannot be read: connect." in mail.outbox[0].body
    subscription.delete()
    pass_by(25, step=5)
    assert [each.subject for each in mail.outbox[1:]] == ["Topic subscriptions: resolved."]


def test_chat_messages_have_working_links_and_fit_the_length_limit(
    receiver: Receiver, chat: Receiver, pass_by: Call, network: Call
) -> None:
    network(ALERT_SECRET_URL=CHAT.url)
    endpoints = [webhooks(1, receiver, tenant_id=f"www.t{n}.example", **NO_RETRIES)[0] for n in range(10)]
    pass_by(25, step=5)
    parts = [json.loads(request.body)["text"] for request in chat.requests]
    assert max(map(len, parts)) <= 2_000
    assert {link(each) for each in endpoints} <= set("\n".join(parts).splitlines())
    assert "www.t" not in "".join(parts)
