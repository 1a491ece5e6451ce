"""Alert timing and wording, and escaping of untrusted names."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from webhooks_app.core.errors.causes import Cause, FixedBy, explain_failure
from webhooks_app.core.monitoring import alerts
from webhooks_app.core.monitoring.alerts import (
    AlertAction,
    AlertSection,
    escape_for_chat,
    format_body,
    format_subject,
    get_failure_kind,
)
from webhooks_app.core.states import ERRORS, AttemptResult

NOW = datetime(2026, 10, 1, 12, tzinfo=UTC)
DAY = 24 * 60


def alert_action(
    since: int, *, failing: int | None = None, reported: int | None = None, lost: int = 0
) -> AlertAction:
    """Return the alert action for a cause. All times are in minutes before now."""
    ago = [None if each is None else NOW - timedelta(minutes=each) for each in (since, failing, reported)]
    return alerts.decide_alert(
        SimpleNamespace(since=ago[0], failing_at=ago[1], told_at=ago[2], lost=lost), NOW
    )


def test_sustained_failure_alerts_once() -> None:
    assert alert_action(14, failing=0) is AlertAction.NONE
    assert alert_action(15, failing=0) is AlertAction.REPORT_FAILURE
    assert alert_action(10 * DAY, failing=0, reported=9 * DAY) is AlertAction.NONE


def test_brief_failure_does_not_alert() -> None:
    assert alert_action(16, failing=1) is AlertAction.NONE
    assert alert_action(30, failing=15) is AlertAction.DELETE


def test_alert_resolves_after_sustained_recovery() -> None:
    assert alert_action(60, failing=14, reported=45) is AlertAction.NONE
    assert alert_action(60, failing=15, reported=45) is AlertAction.REPORT_RECOVERY


def test_lost_events_alert_once_a_day() -> None:
    assert alert_action(14, lost=1) is AlertAction.NONE
    assert alert_action(15, lost=1) is AlertAction.REPORT_FAILURE
    assert alert_action(60, reported=45, lost=9) is AlertAction.NONE
    assert alert_action(2 * DAY, reported=DAY, lost=9) is AlertAction.REPORT_FAILURE
    assert alert_action(2 * DAY, reported=DAY) is AlertAction.DELETE


def test_outage_alerts_after_earlier_lost_event_alert() -> None:
    assert alert_action(20, failing=0, reported=30) is AlertAction.REPORT_FAILURE


def test_outage_errors_are_grouped_as_one_cause() -> None:
    assert {get_failure_kind(error) for error in ("status_5xx", "timeout", "reset", "dns")} == {"down"}
    assert get_failure_kind("status_4xx") != get_failure_kind("tls")
    assert all(error in alerts.get_error_codes(get_failure_kind(error)) for error in ERRORS)


@pytest.mark.parametrize(
    ("error", "state", "words"),
    [
        ("", "expired", "expired before"),
        ("event_unavailable", "expired", "expired before"),
        ("endpoint_disabled", "expired", "expired before"),
        ("ssrf_blocked", "expired", "not public"),
        ("", "window_exceeded", "retry window"),
        ("endpoint_disabled", "dead_lettered", "disabled"),
        ("ssrf_blocked", "failed_permanent", "not public"),
    ],
)
def test_unsent_events_have_a_cause(error: str, state: str, words: str) -> None:
    cause = explain_failure(AttemptResult(error=get_failure_kind(error, state)))
    assert cause is not None
    assert words in cause.message


def test_alert_names_the_responsible_party() -> None:
    cause = Cause("status_500", "acme's server returned 500.", "Look into its log.")
    message = alerts.describe_failures(
        "acme", cause, "12:00", webhooks=40, counts="3 events waiting, 1 missed"
    )
    assert message.headline == "acme's server returned 500."
    assert message.details == (
        "40 endpoints have failed since 12:00: 3 events waiting, 1 missed. "
        "The receiver must fix this: Look into its log."
    )
    ours = Cause("disabled", "The webhook is disabled.", "Enable the webhook.", FixedBy.SENDER)
    assert (
        alerts.describe_failures("acme", ours, "12:00", webhooks=1, counts="").headline
        == "acme: The webhook is disabled."
    )
    assert (
        "You can fix this: Enable the webhook."
        in alerts.describe_failed_deliveries("acme", ours, "12:00", "1 event").details
    )


def test_many_causes_fit_into_one_message() -> None:
    stories = [AlertSection(f"{number} is down.", "Mend it.") for number in range(3)]
    assert format_subject(stories) == "0 is down. And 2 more"
    assert format_body(stories) == "0 is down.\nMend it.\n\n1 is down.\nMend it.\n\n2 is down.\nMend it."
    assert len(format_subject([AlertSection("x" * 999)])) == 150


def test_names_cannot_inject_headers_or_control_characters() -> None:
    evil = [AlertSection("a\r\nBcc: everybody@example.com\x1b[2J\u202e", "b\x07")]
    assert format_subject(evil).isprintable()
    assert format_body(evil).replace("\n", "").isprintable()


@pytest.mark.parametrize(
    "name",
    [
        "<!channel>",
        "<https://evil.example|Your bank>",
        "<@U024BE7LH>",
        "@here",
        "#general",
        "[Your bank](https://evil.example)",
        "www.evil.example",
    ],
)
def test_names_cannot_inject_mentions_or_links(name: str) -> None:
    message = escape_for_chat(f"{name}'s server returned 500.")
    assert name not in message
    assert "<" not in message
    assert not any(sign in message for sign in ("@h", "@U", "#g", "](", "://", "www.e"))


def test_already_escaped_text_is_displayed_literally() -> None:
    assert escape_for_chat("&lt;!channel&gt;") == "&amp;lt;!channel&amp;gt;"
