"""The admin and the API report the same endpoint health and status in every state."""

import re
from datetime import timedelta
from html import unescape
from typing import Any

import pytest
from django.contrib import admin
from django.contrib.auth.base_user import AbstractBaseUser
from django.test import Client, RequestFactory
from django.utils import timezone
from django.utils.dateparse import parse_datetime

from tests.support.pages import rows
from tests.support.pages.admin import list_url, settings_url
from webhooks_app.models import Delivery, Endpoint, EndpointState

pytestmark = pytest.mark.django_db

NOW = timezone.now()
BEFORE, SOON = NOW - timedelta(hours=5), NOW + timedelta(hours=5)
FAILING = {
    "consecutive_failures": 31,
    "first_failure_at": BEFORE,
    "last_failure_at": NOW,
    "failing_from": BEFORE,
    "last_error": "timeout",
}
BROKEN = {**FAILING, "breaker_at": BEFORE, "breaker_error": "timeout", "breaker_successes": 1}
STATES: dict[str, dict[str, Any]] = {
    "new": {},
    "well": {"last_success_at": NOW, "latency_ms": 1480, "window": 100, "delivered": 1204, "retried": 3},
    "a window above its own limit": {"window": 300},
    "failing": FAILING,
    "failing, and it will be disabled": {**FAILING, "consecutive_failures": 3_000, "warnings": 1},
    "redirecting": {**FAILING, "health_warning": "redirect"},
    "open": {**BROKEN, "breaker": "open", "probe_at": SOON},
    "half-open": {**BROKEN, "breaker": "half_open", "probe_at": None},
    "closed again": {**BROKEN, "breaker": "closed", "probe_at": BEFORE, "consecutive_failures": 0},
    "disabled by hand": {"enabled": False, "disabled_reason": "manual", "disabled_at": BEFORE},
    "disabled, none knows when": {"enabled": False, "disabled_reason": "failing", "disabled_at": None},
    "paused": {"paused_at": BEFORE},
    "disabled and paused": {"enabled": False, "disabled_reason": "gone", "paused_at": BEFORE},
    "silence asked for": {"hold_until": SOON},
    "a silence that is over": {"hold_until": BEFORE},
    "owned": {"owner": "node-1", "owner_until": SOON},
    "owned until a while ago": {"owner": "node-1", "owner_until": BEFORE},
    "owned by nobody": {"owner": "", "owner_until": SOON},
}


def endpoint(values: dict[str, Any], policy: str) -> Endpoint:
    row = rows.endpoint(policy=policy)
    EndpointState.objects.filter(pk=row.pk).update(**values)
    return row


def listed(client: Client) -> str:
    """Return the text of the changelist's only row."""
    page = client.get(list_url("endpoint")).content.decode()
    [word] = re.findall(r'<span class="wh-pill[^"]*"><svg.*?</svg>([\w ]+)</span>', page)
    return str(word)


def shown(user: AbstractBaseUser, row: Endpoint) -> dict[str, str]:
    """Return the read-only values on the endpoint's page, by field."""
    request = RequestFactory().get(settings_url(row.pk))
    request.user = user
    form = admin.site.get_model_admin(Endpoint).change_view(request, str(row.pk)).context_data["adminform"]
    fields = [field for fieldset in form for line in fieldset for field in line]
    return {each.field["name"]: _text(each.contents()) for each in fields if hasattr(each, "contents")}


def _text(markup: str) -> str:
    return unescape(re.sub(r"<[^>]*>", " ", markup)).strip()


def _minute(text: str | None) -> str:
    return "-" if text is None else parse_datetime(text).strftime("%Y-%m-%d %H:%M")  # type: ignore[union-attr]


def _breaker(reported: dict[str, Any]) -> list[str]:
    if reported["state"] == "closed":
        return ["closed"]
    parts = [
        f"{reported['state'].replace('_', '-')}: {reported['reason']}",
        f"since {_minute(reported['since'])}",
    ]
    if reported["next_probe_at"]:
        parts.append(f"next probe {_minute(reported['next_probe_at'])}")
    return [*parts, f"consecutive successes: {reported['successes']}"]


def _lines(text: str) -> list[str]:
    """Return the lines of a cell, with the seconds of times left out."""
    return [re.sub(r"( \d\d:\d\d):\d\d$", r"\1", line) for line in re.split(r"\s{2,}", text)]


def _situation(health: dict[str, Any]) -> list[str]:
    disabled = [] if health["enabled"] else [f"disabled ({health['disabled_reason']})"]
    silent = ["on hold at the receiver's request until"] if health["hold_until"] else []
    status = _word(health).lower()
    present = f"{status} since" if status in ("failing", "delayed") else status
    return (disabled + ["paused"] * health["paused"] or [present]) + silent


def _node(status: dict[str, Any]) -> str:
    return status["owner"] or ("several or unknown" if status["delivering"] else "-")


def _warned(health: dict[str, Any]) -> str:
    times = [f"failure warnings: {health['warnings']}"] if health["warnings"] else []
    return ", ".join(times + [health["health_warning"]] * bool(health["health_warning"])) or "-"


def _counts(status: dict[str, Any]) -> list[str]:
    return [
        f"Successful attempts: {status['delivered']:,}",
        f"Failed attempts that were retried: {status['retried']:,}",
        f"Failed attempts that were not retried: {status['failed']:,}",
        f"Deliveries that finished without success: {status['dead_lettered']:,}",
    ]


def _word(health: dict[str, Any]) -> str:
    if not health["enabled"]:
        return "Disabled"
    if health["paused"]:
        return "Paused"
    if health["undelivered"]["stalled_since"]:
        return "Delayed"
    if health["consecutive_failures"]:
        return "Failing"
    if health["hold_until"]:
        return "Not ready"
    return "Working" if health["last_success_at"] else "Unconfirmed" if health["last_failure_at"] else "New"


def check_page(fields: dict[str, str], health: dict[str, Any], status: dict[str, Any]) -> None:
    assert [part.split(" 2")[0] for part in fields["status_display"].split(", ")] == _situation(health)
    assert _lines(fields["breaker"]) == _breaker(health["breaker"])
    assert fields["warnings_display"] == _warned(health)
    assert fields["state__consecutive_failures"] == str(health["consecutive_failures"])
    assert fields["concurrency_limit"] == str(health["window"])
    timestamps = (health[name] for name in ("last_success_at", "last_failure_at", "failing_since"))
    assert fields["attempt_times"] == " / ".join(map(_minute, timestamps))
    progress = health["disable_progress"]
    assert fields["disable_progress"] == (
        "not applicable under this policy" if progress is None else f"{progress:.0%}"
    )
    assert fields["limited_by"] == "-"
    assert fields["latency"] == {None: "-", 1480: "now 1.5 s"}[health["latency_ms"]]
    assert fields["node"] == _node(status)
    assert _lines(fields["counts"]) == _counts(status)
    assert fields["lag"].split(",")[0] == str(status["lag"]["deliveries"])
    last = status["last_error"]
    assert fields["last_error"] == ("-" if last is None else f"{last['code']}, {_minute(last['at'])}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "policy", "claim"),
    [
        *[(name, "strict", None) for name in STATES],
        *[(name, "exponential", SOON) for name in STATES if "failing" in name or "owned" in name],
        ("well", "exponential", BEFORE),
    ],
)
def test_list_page_and_api_agree(
    boss: Client, admin_user: AbstractBaseUser, name: str, policy: str, claim: Any
) -> None:
    row = endpoint(STATES[name], policy)
    if claim is not None:
        job = rows.delivery(row, due_at=BEFORE)
        Delivery.objects.filter(pk=job.pk).update(
            lease_token="0199aaaa-0000-7000-8000-000000000000", lease_until=claim
        )
    root = f"/webhooks/v1/webhooks/{row.public_id}"
    health, status = (boss.get(f"{root}/{what}").json() for what in ("health", "status"))
    assert listed(boss) == _word(health)
    check_page(shown(admin_user, row), health, status)
