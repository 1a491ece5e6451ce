"""The Security page tells a customer how to respond, by the policy of each endpoint."""

import re
from html import unescape

import pytest

from tests.support.pages import rows
from webhooks_app import endpoints

from .editing import URL, create, portal

__all__ = ["portal"]

DUPLICATES = "An event can arrive more than once. Detect duplicates by the header “webhook-id”."
UNORDERED = "Events can arrive out of order."
GONE = "The status 410 disables the endpoint."
HEADER = "The response header “webhook-delivery: disable” disables the endpoint."
NEW = "a new HTTPS endpoint with the default settings"
RULES = {
    "standard": [
        "Respond with a 2xx status within 15 seconds, and do slow work afterward.",
        "Timeouts, connection errors and the statuses 300–409, 411–599 are retried: "
        "12 retries over about 3 days.",
        DUPLICATES,
        UNORDERED,
        f"{GONE} {HEADER} The endpoint is disabled after 100 or more failures in a row over about 1 day.",
    ],
    "strict": [
        "Respond with a 2xx status within 20 seconds, and do slow work afterward.",
        "Timeouts, connection errors and the statuses 401, 407, 409, 429, 500–599 are retried: "
        "9 retries over about 3 days.",
        DUPLICATES,
        UNORDERED,
        f"{GONE} {HEADER} The endpoint is disabled after 2 or more failures in a row over about 5 days.",
    ],
    "exponential": [
        "Respond with a 2xx status within 20 seconds, and do slow work afterward.",
        "Timeouts, connection errors and the statuses 300–399, 408, 429, 500–599 are retried: "
        "14 retries over about 3 days.",
        DUPLICATES,
        UNORDERED,
        HEADER,
    ],
    "quick": [
        "Respond with a 2xx status within 10 seconds, and do slow work afterward.",
        "Timeouts, connection errors and the statuses 408, 429, 500–599 are retried: "
        "4 retries over about 15 seconds.",
        DUPLICATES,
        "Events are sent in order, except for resends and replays. A retry delays later events.",
        "Failures do not disable the endpoint.",
    ],
}


def read_rules(portal):
    """Return each list of rules by what it applies to."""
    page = re.sub("[\u2066-\u2069]", "", portal.client.get("/portal/security/").text)
    groups = re.findall(r"(?s)These rules apply to (.*?)\.\s*</p>(.*?)</ul>", page)
    return {names: list(map(unescape, re.findall("<li>(.*?)</li>", items))) for names, items in groups}


@pytest.mark.parametrize("policy", RULES)
def test_default_policy_applies_without_http_endpoints(portal, configure, policy):
    configure(DEFAULT_POLICY=policy, PULL_ENDPOINTS=True)
    endpoints.create_pull(["*"], tenant="acme")
    rows.registered(url=URL, tenant_id="globex", policy_overrides={"waits": []})
    assert read_rules(portal) == {NEW: RULES[policy]}


def test_endpoints_with_the_same_rules_share_a_list(portal):
    for name, policy in {"A": "standard", "<B>": "quick", "C": "standard"}.items():
        create(description=name, policy=policy)
    assert read_rules(portal) == {"C, A": RULES["standard"], "&lt;B&gt;": RULES["quick"]}


@pytest.mark.parametrize(
    ("options", "line", "text"),
    [
        ({"policy_overrides": {"total_timeout": 58}}, 0, "within 58 seconds"),
        ({"policy_overrides": {"total_timeout": 1.5}}, 0, "within 1.5 seconds"),
        ({"receipts": True}, 0, "confirm each event with a receipt"),
        ({"policy_overrides": {"waits": []}}, 1, "Failed requests are not retried."),
        ({"policy_overrides": {"retried": []}}, 1, "Timeouts and connection errors are retried"),
        ({"policy_overrides": {"window": 3600}}, 1, "5 retries over about 1 hour."),
        ({"batch": {"max_events": 5}}, 2, "each event's ID in the body"),
        ({"ordering": "subject"}, 3, "Only events about the same object"),
        ({"policy_overrides": {"auto_disable": {"failures": 7, "span": 7200}}}, 4, "7 or more failures"),
    ],
)
def test_endpoints_own_settings(portal, options, line, text):
    create(**options)
    (rules,) = read_rules(portal).values()
    assert text in rules[line]


def test_retries_end_with_the_retention_period(portal, configure):
    configure(RETENTION_DAYS=1)
    assert read_rules(portal)[NEW][1].endswith("9 retries over about 1 day.")
