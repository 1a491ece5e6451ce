"""Resolving an endpoint's policy from its name and its stored overrides."""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
from django.test import override_settings

from webhooks_app.core.retries.policies import PRESETS, STANDARD, STRICT
from webhooks_app.destinations.policy import resolve_policy

OWN = {"patient": {"base": "strict", "jitter": 0}}


@pytest.fixture(autouse=True)
def _settings() -> Iterator[None]:
    with override_settings(WEBHOOKS={"POLICIES": OWN, "POLICY_BOUNDS": {"max_attempts": 3}}):
        yield


@pytest.mark.parametrize("name", PRESETS)
def test_presets(name: str) -> None:
    assert resolve_policy(name, "{}") == PRESETS[name]


def test_overrides_apply_to_a_custom_policy() -> None:
    found = resolve_policy("patient", json.dumps({"breaker": False}))
    assert found == replace(STRICT, name="patient", jitter=0.0, breaker=None)


def test_resolved_policies_are_cached() -> None:
    assert resolve_policy("patient", "{}") is resolve_policy("patient", "{}")


@pytest.mark.parametrize(
    ("stored", "now"),
    [
        ({"reply_bytes": 65_536, "jitter": 0}, {"reply_bytes": 8_192, "jitter": 0.0}),
        ({"waits": [0.5, 60, 60], "breaker": False}, {"waits": (5.0, 60.0), "breaker": None}),
        ({"waits": [60, 9e9, 60]}, {"waits": (60.0,)}),
        ({"connect_timeout": 0.01, "free_deferrals": 99}, {"connect_timeout": 0.1, "free_deferrals": 10}),
        ({"window": None, "time_to_live": 1e9}, {"window": None, "time_to_live": 8 * 86_400.0}),
    ],
)
def test_stored_overrides_are_clamped_to_current_bounds(stored: Any, now: Any) -> None:
    """Lowering the response size limit must not discard an endpoint's retry schedule."""
    assert resolve_policy("strict", json.dumps(stored)) == replace(STRICT, **now)


@pytest.mark.parametrize(
    "overrides", ['{"waits": 3}', '{"waits": ["x"]}', '{"jitter": true}', '{"nonsense": 1}', "[]", "null"]
)
def test_values_that_are_no_longer_allowed_are_left_out(overrides: str) -> None:
    assert resolve_policy("strict", overrides) == STRICT


def test_unknown_policy_falls_back_to_the_default() -> None:
    assert resolve_policy("gone", "{}") == STANDARD
    with override_settings(WEBHOOKS={"DEFAULT_POLICY": "strict"}):
        assert resolve_policy("gone", '{"jitter": 0}') == replace(STRICT, jitter=0.0)
    with override_settings(WEBHOOKS={"DEFAULT_POLICY": "gone too"}):
        assert resolve_policy("gone", "{}") == STANDARD


def test_changing_settings_clears_the_cache() -> None:
    assert resolve_policy("patient", "{}").jitter == 0
    with override_settings(WEBHOOKS={"POLICIES": {"patient": {"base": "strict", "jitter": 0.5}}}):
        assert resolve_policy("patient", "{}").jitter == 0.5
    assert resolve_policy("patient", "{}").jitter == 0
