"""The built-in and custom headers of an HTTP request."""

import math
from dataclasses import replace

import pytest

from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.formats import Content
from webhooks_app.core.retries.policies import STANDARD
from webhooks_app.core.signing import SigningKey
from webhooks_app.core.signing.keys import Secret
from webhooks_app.core.states import AttemptResult
from webhooks_app.core.validation import InvalidValue
from webhooks_app.destinations import https
from webhooks_app.destinations.base import Message, run_steps
from webhooks_app.destinations.config import EndpointConfig, Key

MESSAGE = Message(
    event_id="evt_01JZ8QK3T7V9X2B4D6F8H0J2M4",
    event_type="order.paid",
    content=Content(b'{"id":"evt_01JZ8QK3T7V9X2B4D6F8H0J2M4"}'),
    attempt_id="att_01JZ8QK3T7V9X2B4D6F8H0J2M6",
    number=3,
    timestamp=1_700_000_000,
)


CONFIG = EndpointConfig(
    public_id="whk_01JZ8QK3T7V9X2B4D6F8H0J2M5",
    revision=1,
    url="https://a.example/",
    method="POST",
    policy=STANDARD,
    keys=(),
    headers=(),
)


def headers(
    *custom: tuple[str, str], message: Message = MESSAGE, signature: str = "v1,AAAA v1,BBBB"
) -> tuple[tuple[str, str], ...]:
    config = replace(CONFIG, headers=custom)
    return https.build_request_headers(config, message, (("webhook-signature", signature),))


def test_headers_match_the_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(https, "USER_AGENT", "django-webhooks-app/0.1.0")
    assert headers(("Authorization", "Bearer x"), ("X-Team", "blue")) == (
        ("Content-Type", "application/json"),
        ("User-Agent", "django-webhooks-app/0.1.0"),
        ("webhook-id", "evt_01JZ8QK3T7V9X2B4D6F8H0J2M4"),
        ("webhook-timestamp", "1700000000"),
        ("webhook-signature", "v1,AAAA v1,BBBB"),
        ("webhook-delivery-id", "att_01JZ8QK3T7V9X2B4D6F8H0J2M6"),
        ("webhook-endpoint-id", "whk_01JZ8QK3T7V9X2B4D6F8H0J2M5"),
        ("webhook-attempt", "3"),
        ("webhook-event-type", "order.paid"),
        ("Authorization", "Bearer x"),
        ("X-Team", "blue"),
    )


def test_no_header_is_sent_twice() -> None:
    names = [name.lower() for name, _ in headers()]
    assert len(set(names)) == len(names)


def test_a_signature_wins_over_a_custom_header_of_its_name() -> None:
    config = replace(CONFIG, headers=(("Signature", "mine"), ("X-Team", "blue")))
    sent = https.build_request_headers(config, MESSAGE, (("Signature", "ours"),))
    assert [value for name, value in sent if name == "Signature"] == ["ours"]
    assert sent[-1] == ("X-Team", "blue")


def test_retry_keeps_the_event_id_and_updates_the_attempt_headers() -> None:
    again = replace(MESSAGE, attempt_id="att_x", number=4, timestamp=1_700_009_000)
    retried = headers(message=again, signature="v1,CCCC")
    changed = {one[0] for one, two in zip(headers(), retried, strict=True) if one != two}
    assert changed == {"webhook-timestamp", "webhook-signature", "webhook-delivery-id", "webhook-attempt"}


@pytest.mark.parametrize(
    "custom", [("webhook-id", "evt_x"), ("Host", "x"), ("X", "a\r\nY: b"), ("X\n", "a"), ("X", "é"), ("X", 7)]
)
def test_invalid_stored_header_is_reported(custom: tuple[str, str]) -> None:
    with pytest.raises(InvalidValue) as raised:
        headers(("X-Good", "1"), custom)
    assert raised.value.path.startswith("headers/1/")


@pytest.mark.parametrize("error", ["tls", "reset", "status_4xx"])
def test_expired_client_certificate_is_reported_for_any_rejection(error: str) -> None:
    """Some receivers close the connection, and others return 400."""
    key = Key(SigningKey(("v1",), Secret(bytes(32)), "1"), math.inf)
    config = replace(CONFIG, keys=(key,), certificate_expires_at=MESSAGE.timestamp - 1.0)
    status = 400 if error == "status_4xx" else None
    refused = AttemptResult(error=error, http_status=status)
    sent = run_steps(https.exchange(config, MESSAGE), lambda _: refused)
    cause = explain_failure(sent.result)
    assert cause is not None
    assert cause.code == "client_certificate_expired"
    later = replace(config, certificate_expires_at=math.inf)
    assert run_steps(https.exchange(later, MESSAGE), lambda _: refused).result == refused
