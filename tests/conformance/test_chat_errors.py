"""The errors and limits of the chat services, with responses from a receiver on loopback."""

import json
from collections import Counter
from datetime import timedelta
from http import HTTPStatus
from typing import Any

import pytest
from django.urls import reverse

from tests.conformance.consumer import Consumer
from tests.conformance.driving import attempts, delivery, let_due, now
from tests.support.actions.jobs import run_jobs
from tests.support.net.servers import reply
from tests.support.pipeline.driving import tick
from webhooks_app import endpoints
from webhooks_app.core.chat.errors import CHAT_ERRORS
from webhooks_app.models import Delivery, Endpoint
from webhooks_app.ops.alerts.channels import ChatDeliveryError, get_channels
from webhooks_app.ops.undelivered.account import load_account

from .chat_services import TOKEN, certificate, urls

__all__ = ["certificate", "urls"]

pytestmark = pytest.mark.django_db
WORKFLOW_ID = "0f1e2d3c4b5a69788796a5b4c3d2e1f0"
CONNECTOR_FAILURE = "Webhook message delivery failed with error: "


def respond(status: int, body: Any = "", *headers: str) -> bytes:
    text = body if isinstance(body, str) else json.dumps(body)
    return reply(f"{status} {HTTPStatus(status).phrase}", text.encode(), *headers)


def discord(status: int, code: int) -> bytes:
    return respond(status, {"message": "An error", "code": code}, "Server: cloudflare")


def connector(status: int) -> bytes:
    text = f"Microsoft Teams endpoint returned HTTP error {status} with ContextId MS-CV=BpnM40Hz.0.."
    return respond(200, CONNECTOR_FAILURE + text)


def workflow(status: int, code: str, state: str = "") -> bytes:
    message = f"Could not execute workflow '{WORKFLOW_ID}' trigger 'manual' with state '{state}'."
    return respond(status, {"error": {"code": code, "message": message}})


RETRIED, FAILED, DISABLED = ("pending", True), ("failed_permanent", True), ("failed_permanent", False)
# The service, its response, the delivery's state with whether the endpoint stays enabled, who must fix the
# error, and words of the explanation.
ROWS = [
    *(
        ("slack", respond(status, code), result, party, words)
        for status, codes, result, party, words in [
            (404, "no_service no_service_id no_active_hooks", DISABLED, "receiver", "deleted"),
            (403, "invalid_token", DISABLED, "receiver", "deleted"),
            (404, "no_team team_disabled", DISABLED, "receiver", "workspace"),
            (404, "channel_not_found user_not_found", DISABLED, "receiver", "channel no longer exists"),
            (410, "channel_is_archived", DISABLED, "receiver", "archived"),
            (403, "action_prohibited posting_to_general_channel_denied", DISABLED, "receiver", "not allow"),
            (400, "invalid_payload no_text too_many_attachments invalid_blocks", FAILED, "sender", "invalid"),
            (200, "no_service", DISABLED, "receiver", "deleted"),
            (429, "rate_limited", RETRIED, "receiver", "rate limit"),
            (500, "rollup_error", RETRIED, "nobody", "unavailable"),
            (404, "something_new", RETRIED, "receiver", "unknown"),
        ]
        for code in codes.split()
    ),
    *(
        ("discord", discord(status, code), result, party, words)
        for status, codes, result, party, words in [
            (404, [10015, 0], DISABLED, "receiver", "deleted"),
            (401, [50027, 0], DISABLED, "receiver", "deleted"),
            (404, [10003], DISABLED, "receiver", "channel no longer exists"),
            (404, [10004], DISABLED, "receiver", "server"),
            (403, [50001, 50013], DISABLED, "receiver", "not allow"),
            (400, [220001, 220002, 220003, 220004, 40067], FAILED, "receiver", "thread_id"),
            (400, [50083, 160005], RETRIED, "receiver", "archived or locked"),
            (400, [200000, 200001, 240000], FAILED, "receiver", "moderation"),
            (400, [50006, 50035, 50109], FAILED, "sender", "invalid"),
            (413, [40005], FAILED, "sender", "too large"),
            (400, [50041], FAILED, "receiver", "API version"),
            (403, [40333], RETRIED, "sender", "our servers"),
            (429, [20028], RETRIED, "receiver", "rate limit"),
            (403, [40004], RETRIED, "nobody", "unavailable"),
            (503, [130000], RETRIED, "nobody", "unavailable"),
            (400, [999999], RETRIED, "receiver", "unknown"),
        ]
        for code in codes
    ),
    ("discord", respond(429, {"retry_after": 900, "global": True}), RETRIED, "sender", "our servers"),
    ("discord", respond(429, "error code: 1015", "Server: cloudflare"), RETRIED, "sender", "our servers"),
    ("teams", connector(429), RETRIED, "receiver", "rate limit"),
    ("teams", connector(413), FAILED, "sender", "too large"),
    ("teams", connector(400), RETRIED, "receiver", "channel still exists"),
    ("teams", connector(403), RETRIED, "receiver", "not allow"),
    ("teams", connector(404), DISABLED, "receiver", "deleted"),
    ("teams", respond(410, "Connector configuration not found"), DISABLED, "receiver", "deleted"),
    ("teams", connector(502), RETRIED, "nobody", "unavailable"),
    ("teams", respond(200, CONNECTOR_FAILURE + "Error contacting endpoint"), RETRIED, "receiver", "unknown"),
    ("teams", respond(200, CONNECTOR_FAILURE + TOKEN), RETRIED, "receiver", "unknown"),
    ("workflow", workflow(404, "WorkflowNotFound"), DISABLED, "receiver", "deleted"),
    ("workflow", workflow(400, "WorkflowTriggerIsNotEnabled", "Deleted"), DISABLED, "receiver", "deleted"),
    (
        "workflow",
        workflow(400, "WorkflowTriggerIsNotEnabled", "Suspended"),
        RETRIED,
        "receiver",
        "turned off",
    ),
    ("workflow", workflow(400, "TriggerInputSchemaMismatch"), FAILED, "receiver", "schema"),
    ("workflow", workflow(401, "AuthorizationFailed"), RETRIED, "receiver", "anyone"),
    ("workflow", workflow(403, "Forbidden"), RETRIED, "receiver", "anyone"),
    ("workflow", workflow(413, "TooLarge"), FAILED, "sender", "too large"),
    ("workflow", workflow(429, "Throttled"), RETRIED, "receiver", "rate limit"),
    ("workflow", workflow(502, "NoResponse"), RETRIED, "nobody", "unavailable"),
    ("workflow", respond(400, "[" * 1_500), RETRIED, "receiver", "unknown"),
]


def create(urls: dict[str, str], service: str, **options: Any) -> Endpoint:
    url = urls[service].replace("/direct/a", f"/direct/workflows/{WORKFLOW_ID}/triggers/manual")
    options.setdefault("format", "teams" if service == "workflow" else service)
    return endpoints.create(url, ["*"], options.pop("tenant", "acme"), **options).endpoint


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["standard", "exponential"])
def test_every_documented_error(urls: Any, consumer: Consumer, emit: Any, clock: Any, policy: str):
    details = set()
    for number, (service, response, result, party, words) in enumerate(ROWS):
        options = {"policy": policy, "policy_overrides": {"gone_disables": True}}
        endpoint = create(urls, service, tenant=f"t{number}", **options)
        consumer.answer(response)
        emit(tenant=f"t{number}")
        endpoint = endpoints.get(endpoint)
        row = Delivery.objects.get(endpoint=endpoint)
        assert (row.state, endpoint.state.enabled) == result, response
        cause = load_account(endpoint, now()).explain()
        assert (cause.fixed_by, words in f"{cause.message} {cause.fix}") == (party, True), response
        assert {"workflow": "Teams"}.get(service, service.title()) in cause.message
        details.add(endpoint.attempts.get().detail)
        endpoints.delete(endpoint)
        clock.advance(seconds=1)
    assert {detail for detail in CHAT_ERRORS if not detail.endswith("wrong_format")} == details


@pytest.mark.parametrize("service", ["slack", "discord", "teams"])
def test_chat_url_with_another_format(urls: Any, consumer: Consumer, emit: Any, service: str):
    endpoint = create(urls, service, format="envelope")
    responses = {"slack": respond(400, "no_text"), "discord": discord(400, 50006)}
    consumer.answer(responses.get(service, respond(400, "Summary or Text is required.")))
    emit()
    cause = load_account(endpoints.get(endpoint), now()).explain()
    assert (delivery().state, cause.fixed_by, "format" in cause.fix) == ("failed_permanent", "receiver", True)


def test_other_receivers_are_not_read_as_chat_services(urls: Any, consumer: Consumer, emit: Any):
    create(urls, "workflow", format="envelope")
    endpoints.create(consumer.url, ["*"], "acme")
    endpoints.create(f"{consumer.url}/proxy", ["*"], "acme", format="discord")
    consumer.always = respond(404, "no_service")
    emit()
    assert [(attempt.detail, attempt.delivery.state) for attempt in attempts()] == [("", "pending")] * 3


@pytest.mark.parametrize(
    ("options", "response", "expected"),
    [
        ({"policy_overrides": {"retried": [503]}}, respond(400, "something_new"), FAILED),
        ({"policy_overrides": {"retried": [400]}}, respond(400, "invalid_payload"), RETRIED),
        ({"policy_overrides": {"gone_disables": False}}, respond(404, "no_service"), FAILED),
        ({"policy": "quick"}, respond(410, "channel_is_archived"), FAILED),
        ({"policy": "tolerant"}, respond(403, "action_prohibited"), FAILED),
    ],
)
def test_choices_of_the_policy_apply(
    urls: Any, product: Any, consumer: Consumer, emit: Any, options: Any, response: bytes, expected: Any
):
    product(POLICIES={"tolerant": {"base": "standard", "gone_disables": False}})
    endpoint = create(urls, "slack", **options)
    consumer.answer(response)
    emit()
    assert (delivery().state, endpoints.get(endpoint).state.enabled) == expected


def test_deleted_webhook_is_not_called_and_its_events_are_recoverable(
    urls: Any, product: Any, consumer: Consumer, emit: Any, clock: Any, client: Any, django_user_model: Any
):
    product(ACTOR_RESOLVER="tests.support.pages.portal_fixtures.actor_of")
    endpoint = create(urls, "discord")
    Endpoint.objects.update(created_at=now() - timedelta(days=1))
    consumer.answer(discord(404, 10015))
    for _ in range(3):
        emit()
        clock.advance(hours=1)
        tick()
    assert len(consumer.requests) == 1
    assert load_account(endpoints.get(endpoint), now()).missed == 3
    client.force_login(django_user_model.objects.create_superuser("admin@acme"))
    page = client.get(reverse("webhooks_portal:webhook", args=[endpoint.public_id])).content.decode()
    assert ("no longer accepts messages" in page, "410" in page.split("<h2>")[1][:300]) == (True, False)
    endpoints.update(endpoint, url=urls["discord"].replace("/12/", "/13/"), enabled=True)
    endpoints.recover(endpoint, since=now() - timedelta(hours=9))
    for _ in range(3):
        clock.advance(minutes=1)
        run_jobs()
        tick()
    assert Delivery.objects.filter(state="delivered").count() == 3


def test_error_in_a_200_fails_tests_and_probes(consumer: Consumer, emit: Any, clock: Any):
    overrides = {"reply_bytes": 0, "breaker": {"failures": 1}}
    endpoint, _ = endpoints.create(
        consumer.url, ["*"], platform=True, format="teams", policy_overrides=overrides
    )
    consumer.always = connector(429)
    assert endpoints.test(endpoint).status == "failed"
    emit()
    clock.advance(minutes=2)
    tick()
    assert {(row.trigger, row.http_status, bytes(row.reply_body)) for row in attempts()} == {
        (trigger, 429, b"") for trigger in ("test", "schedule", "probe")
    }
    assert delivery().state == "pending"
    consumer.always = respond(200, "1")
    clock.advance(minutes=2)
    let_due(clock)
    assert delivery().state == "delivered"


def test_error_in_a_200_fails_an_alert(urls: Any, product: Any, consumer: Consumer):
    product(ALERT_SECRET_URL=urls["teams"])
    consumer.answer(connector(429))
    with pytest.raises(ChatDeliveryError, match="429"):
        get_channels()["chat"]("Subject", "Text")


@pytest.mark.parametrize(
    ("version", "body", "headers", "seconds"),
    [
        ("", {"retry_after": 1500}, ["Retry-After: 1500", "X-RateLimit-Reset-After: 2"], 2),
        ("v6/", {"retry_after": 40000}, ["Retry-After: 40000"], 40),
        ("", {"retry_after": 64.57}, ["Retry-After: 65"], 64.57),
        ("", {}, [*["Nel: " + "x" * 400] * 3, "Retry-After: 9", "X-RateLimit-Reset-After: 8.5"], 8.5),
        ("", {"retry_after": "nan"}, ["Retry-After: 3000", "X-RateLimit-Reset-After: inf"], 3),
        ("", "error code: 1015", ["Retry-After: 600"], 600),
        ("v10/", {"retry_after": 1336.57}, ["Retry-After: 1337", "X-RateLimit-Reset-After: 64.57"], 1337),
    ],
)
def test_discord_wait(
    urls: Any,
    consumer: Consumer,
    emit: Any,
    clock: Any,
    version: str,
    body: Any,
    headers: Any,
    seconds: float,
):
    endpoint, _ = endpoints.create(
        urls["discord"].replace("api/", f"api/{version}"), ["*"], platform=True, format="raw"
    )
    consumer.answer(respond(429, body, *headers))
    emit()
    hold = endpoints.get(endpoint).state.hold_until - attempts()[0].created_at
    assert hold.total_seconds() == pytest.approx(seconds, abs=0.01)


# The maximum number of requests in each number of seconds.
LIMITS = {
    "slack": {1: 5, 600: 605},
    "discord": {2: 5, 60: 30},
    "teams": {1: 4, 30: 60, 3_600: 100, 7_200: 150, 86_400: 1_800},
    "workflow": {300: 25},
}


@pytest.mark.parametrize("service", LIMITS)
def test_default_rate_fits_the_limits(urls: Any, consumer: Consumer, service: str):
    created = create(urls, service)
    changed_format = endpoints.update(create(urls, service, format="raw", tenant="b"), format=created.format)
    proxied, _ = endpoints.create(consumer.url, ["*"], "c", format="slack")
    other = create(urls, "workflow" if service == "slack" else "slack", tenant="d")
    moved = [endpoints.update(endpoint, url=urls[service]) for endpoint in (proxied, other)]
    for endpoint in (created, changed_format, *moved):
        rate = endpoint.rate_limit
        for seconds, maximum in LIMITS[service].items():
            assert rate["burst"] + rate["per_second"] * seconds <= maximum


@pytest.mark.parametrize("stored", [None, {"per_second": 2, "burst": 4}, {"per_second": 9, "burst": 9}])
def test_existing_endpoint_keeps_its_limit(urls: Any, stored: Any):
    endpoint = create(urls, "workflow")
    Endpoint.objects.update(rate_limit=stored)
    changed = endpoints.update(endpoint, url=urls["workflow"] + "2", format="teams", description="Orders")
    assert changed.rate_limit == stored


def test_own_limit_survives_a_change_of_service(urls: Any):
    limit = {"per_second": 9, "burst": 9}
    assert endpoints.update(create(urls, "slack", rate_limit=limit), url=urls["teams"]).rate_limit == limit


@pytest.mark.slow
def test_discord_gets_at_most_50_requests_a_second(urls: Any, consumer: Consumer, emit: Any, clock: Any):
    for number in range(15):
        host = "discordapp.com" if number % 2 else "discord.com"
        url = urls["discord"].replace("/12/", f"/{number}/").replace("discord.com", host)
        endpoints.create(url, ["*"], platform=True, format="discord")
    for _ in range(4):
        emit()
    for _ in range(4):
        clock.advance(seconds=0.25)
        tick()
    assert 0 < len(consumer.requests) <= 50
    for _ in range(6):
        clock.advance(seconds=2)
        tick()
    assert Counter(Delivery.objects.values_list("state", flat=True)) == {"delivered": 60}
