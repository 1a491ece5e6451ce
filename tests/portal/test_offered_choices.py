"""The project chooses the formats, signature schemes and policies that the portal offers."""

import re
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from webhooks_app import endpoints
from webhooks_app.core.retries.decide import DeliveryContext, decide
from webhooks_app.core.retries.policies import DAY, PRESETS
from webhooks_app.core.retries.retry_plan import plan_retries
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Endpoint, Tenant
from webhooks_app.pages.policies import format_span

from .editing import create, portal, summary_links

__all__ = ["portal"]


def read_choices(portal, path, name):
    choices = portal.client.get(path).context["form"].fields[name].choices
    return {value: str(label) for value, label in choices if value}


def test_choices_for_agents_and_migrations_are_hidden_by_default(portal):
    page = portal.client.get("/portal/add/").text
    # The form's random tokens can contain "a2a".
    assert not re.findall(r"(?i)\b(?:svix|django-webhook|a2a\b|mcp event)", page)
    assert summary_links(portal.add(format="mcp", signing="svix")) == ["format", "signing"]
    endpoint = create(format="django-webhook", signing=["svix"])
    assert portal.save(description="Kept").format == "django-webhook"
    assert "a2a" not in read_choices(portal, portal.url, "format")
    schemes = read_choices(portal, f"/portal/{endpoint.public_id}/secret/", "signing")
    assert ("svix" in schemes, "django-webhook" in schemes) == (True, False)


def test_older_public_key_scheme_is_offered_only_where_it_is_used(portal):
    schemes = read_choices(portal, "/portal/add/", "signing")
    assert (schemes["v2a"], "v1a" in schemes) == ("Standard Webhooks with a public key (v2a)", False)
    endpoint = create(policy="strict")
    path = f"/portal/{endpoint.public_id}/secret/"
    assert read_choices(portal, path, "signing")["v1a"].startswith("Older version")
    (key,) = endpoints.public_keys(endpoint)
    page = portal.client.post(path, {"overlap": "0", "signing": ["v1a", "v2a"], "keep_secret": "on"}).text
    assert re.findall(r">(wh\w+_\S+)</pre>", page) == [key, endpoint.public_id]
    assert "also set WEBHOOK_ENDPOINT_ID" in page


def test_project_lists_the_choices(portal, admin_client, configure):
    configure(PORTAL_FORMATS=["mcp"], PORTAL_SCHEMES=["svix"], PORTAL_POLICIES=["quick"])
    offered = [[*read_choices(portal, "/portal/add/", name)] for name in ("format", "signing", "policy")]
    assert offered == [["mcp"], ["svix"], ["standard", "quick"]]
    assert summary_links(portal.add(policy="strict")) == ["policy"]
    assert 'value="a2a"' in admin_client.get("/admin/webhooks_app/endpoint/add/").text
    endpoints.create("https://one.hooks.test/", ["*"], "acme", policy="strict", format="raw")
    assert (portal.save(description="Kept").policy, Endpoint.objects.get().format) == ("strict", "raw")


def test_rare_options_are_folded_until_one_is_rejected(portal):
    common, _, rare = portal.client.get("/portal/add/").text.partition('class="wh-rare">')
    assert all(f'name="{name}"' in common for name in ("auth_method", "header_0_name", "rate_limit"))
    assert all(f'name="{name}"' in rare for name in ("format", "signing", "policy"))
    assert 'class="wh-rare" open' in portal.add(timeout="soon").text


def test_policies_are_described_by_their_effect(portal, configure):
    configure(POLICIES={"short": {"base": "quick"}, "once": {"base": "quick", "waits": []}})
    assert read_choices(portal, "/portal/add/", "policy") == {
        "standard": "12 retries over about 3 days",
        "strict": "9 retries over about 3 days, only for temporary errors",
        "exponential": "14 retries over about 3 days, only for temporary errors",
        "quick": "4 retries over about 15 seconds, only for temporary errors (quick)",
        "short": "4 retries over about 15 seconds, only for temporary errors (short)",
        "once": "No retries",
    }
    Tenant.objects.create(id="acme", retention_days=1)
    assert read_choices(portal, "/portal/add/", "policy")["standard"] == "9 retries over about 1 day"


@pytest.mark.parametrize(
    ("seconds", "text"), [(0.2, "1 second"), (90, "90 seconds"), (3_500, "1 hour"), (2.5 * DAY, "60 hours")]
)
def test_spans_are_rounded_by_at_most_a_tenth(seconds, text):
    assert format_span(seconds) == text


@pytest.mark.parametrize("limits", [{}, {"window": 7_000}, {"time_to_live": 2 * DAY}, {"window": 10}])
@pytest.mark.parametrize("name", PRESETS)
def test_plan_agrees_with_the_pipeline(name, limits):
    policy = replace(PRESETS[name], jitter=0, **limits)
    start = now = datetime(2026, 1, 1, tzinfo=UTC)
    failure = AttemptResult(http_status=500, error="status_5xx")
    retries = 0
    while True:
        delivery = DeliveryContext(
            trigger="schedule",
            step=retries,
            deferrals=0,
            recorded_at=start,
            expires_at=None,
            replay_until=None,
        )
        due_at = decide(policy, delivery, failure, now=now, jitter=0.5).due_at
        if due_at is None:
            break
        now = due_at
        retries += 1
    plan = plan_retries(policy)
    assert plan.retries == retries
    assert plan.seconds == pytest.approx((now - start).total_seconds(), abs=60)
