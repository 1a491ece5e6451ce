"""Resolve and cache an endpoint's effective policy, which is a named policy with overrides."""

from functools import lru_cache
from json import dumps, loads
from typing import Any, Protocol

from django.core.signals import setting_changed

from .. import conf
from ..core.retries.overrides import apply_stored_overrides
from ..core.retries.policies import PRESETS, Policy


@lru_cache(maxsize=4096)
def resolve_policy(name: str, overrides: str) -> Policy:
    """Return the policy `name` with `overrides` (the stored JSON string) applied.

    An unknown name falls back to the default policy, and values outside the current bounds are clamped.
    Deliveries therefore continue, and the admin can still display the endpoint.
    """
    settings, policies = conf.current(), conf.policies()
    policy = policies.get(name) or policies.get(settings.DEFAULT_POLICY) or PRESETS["standard"]
    return apply_stored_overrides(policy, loads(overrides), settings.POLICY_BOUNDS)


class _EndpointRow(Protocol):
    @property
    def policy(self) -> str: ...
    @property
    def policy_overrides(self) -> Any: ...


def get_endpoint_policy(endpoint: _EndpointRow) -> Policy:
    """Return the policy of an endpoint row."""
    return resolve_policy(endpoint.policy, dumps(endpoint.policy_overrides, sort_keys=True))


def _clear_cache(*, setting: str, **_: object) -> None:
    if setting == "WEBHOOKS":
        resolve_policy.cache_clear()


setting_changed.connect(_clear_cache, dispatch_uid="webhooks_app.destinations.policy")
