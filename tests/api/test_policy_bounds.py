"""A new override must be within POLICY_BOUNDS. A stored one stays valid, and is clamped."""

import pytest
from django.core.checks import run_checks

from webhooks_app import create_endpoint, endpoints
from webhooks_app.destinations.policy import get_endpoint_policy
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Endpoint

pytestmark = pytest.mark.django_db
URL = "https://x.hooks.test/in"
STORED = {"waits": [1, 2, 60], "reply_bytes": 16_384, "breaker": {"open_seconds": 5}}


@pytest.fixture(autouse=True)
def _settings(configure):
    configure(POLICY_BOUNDS={}, POLICIES={"other": {"base": "strict"}})


@pytest.fixture
def stored():
    endpoint, _ = create_endpoint(URL, ["*"], platform=True, policy="strict")
    Endpoint.objects.update(policy_overrides=STORED)
    return endpoint.public_id


@pytest.mark.parametrize(
    ("overrides", "path"),
    [
        ({"reply_bytes": 16_384}, "reply_bytes"),
        ({"waits": [1, 2, 60]}, "waits/0"),
        ({"max_wait": 2}, "max_wait"),
        ({"breaker": {"open_seconds": 5}}, "breaker/open_seconds"),
        ({"breaker": {"probe_seconds": 1}}, "breaker/probe_seconds"),
    ],
)
def test_new_value_outside_the_bounds_is_rejected(configure, overrides, path):
    with pytest.raises(InvalidRequest, match=f"policy_overrides/{path}: must be from .* POLICY_BOUNDS"):
        create_endpoint(URL, ["*"], platform=True, policy="strict", policy_overrides=overrides)
    if path not in ("waits/0", "max_wait"):  # A custom policy can have the delays of `quick`.
        configure(POLICIES={"p": {"base": "strict", **overrides}})
        [error] = [message for message in run_checks(tags=["webhooks"]) if message.is_serious()]
        assert f"{path}: must be from" in error.msg


@pytest.mark.parametrize(
    "changes",
    [
        {"policy_overrides": STORED},
        {"policy_overrides": {**STORED, "total_timeout": 7}},
        {"policy_overrides": {**STORED, "breaker": {"open_seconds": 5, "failures": 9}}},
        {"policy": "other"},
    ],
)
def test_stored_value_can_be_written_back(api, stored, changes):
    response = api("platform").patch(f"/webhooks/{stored}", changes).json()
    assert response["policy_overrides"] == changes.get("policy_overrides", STORED)
    policy = get_endpoint_policy(endpoints.get(stored))
    assert (policy.waits, policy.reply_bytes, policy.breaker.open_seconds) == ((5, 5, 60), 8_192, 10)


@pytest.mark.parametrize(
    ("changes", "path"),
    [
        ({"waits": [1, 2, 61]}, "waits/0"),
        ({"jitter": 2}, "jitter"),
        ({"max_wait": 2}, "max_wait"),
        ({"breaker": {"open_seconds": 6}}, "breaker/open_seconds"),
    ],
)
def test_stored_value_does_not_excuse_a_changed_one(stored, changes, path):
    with pytest.raises(InvalidRequest, match=f"policy_overrides/{path}: must be from"):
        endpoints.update(stored, policy_overrides=STORED | changes)


@pytest.mark.parametrize("policy", ["standard", "quick"])
def test_bound_that_the_operator_set_is_enforced(configure, policy):
    configure(POLICY_BOUNDS={"min_wait": 5})
    with pytest.raises(InvalidRequest, match="waits/0: must be from 5"):
        create_endpoint(URL, ["*"], platform=True, policy=policy, policy_overrides={"waits": [1]})


def test_quick_policy_can_be_extended_and_given_a_shorter_timeout():
    overrides = {"waits": [1, 2, 4, 8, 16], "total_timeout": 3}
    policy = get_endpoint_policy(
        create_endpoint(URL, ["*"], platform=True, policy="quick", policy_overrides=overrides).endpoint
    )
    assert (policy.waits, policy.connect_timeout, policy.total_timeout) == ((1, 2, 4, 8, 16), 3, 3)
