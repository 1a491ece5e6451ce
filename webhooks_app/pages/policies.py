"""Describe retry policies in a customer's words."""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from django.utils.translation import gettext, ngettext

from ..core.retries.policies import DAY, Policy
from ..core.retries.retry_plan import plan_retries
from ..db.tenancy import load_retention

# A duration is rounded to a larger unit only if that changes it by at most this fraction.
_MAX_ROUNDING_ERROR: Final = 0.1


def format_span(seconds: float) -> str:
    """Format a duration in the largest unit that is accurate to a tenth."""
    for unit in (DAY, 3_600, 60, 1):
        count = round(seconds / unit)
        if count and abs(count * unit - seconds) <= seconds * _MAX_ROUNDING_ERROR:
            break
    count = max(count, 1)
    texts = {
        DAY: ngettext("{count} day", "{count} days", count),
        3_600: ngettext("{count} hour", "{count} hours", count),
        60: ngettext("{count} minute", "{count} minutes", count),
        1: ngettext("{count} second", "{count} seconds", count),
    }
    return texts[unit].format(count=count)


def load_retention_seconds(tenant_id: str | None) -> float:
    """Return how long a tenant's events are stored. No retry is made after that time."""
    return load_retention(keep_on_error=True).days(tenant_id) * DAY


def describe_retries(policy: Policy, retention_seconds: float) -> str:
    """Return how often and for how long a failing delivery is retried."""
    plan = plan_retries(policy, retention_seconds=retention_seconds)
    if not plan.retries:
        return gettext("No retries")
    text = ngettext("{count} retry over about {span}", "{count} retries over about {span}", plan.retries)
    return text.format(count=plan.retries, span=format_span(plan.seconds))


def label_policies(policies: Iterable[Policy], retention_seconds: float) -> dict[str, str]:
    """Return a label for each policy's name. Only policies with the same description also show their name."""
    labels = {policy.name: _describe_policy(policy, retention_seconds) for policy in policies}
    counts = Counter(labels.values())
    return {name: label if counts[label] == 1 else f"{label} ({name})" for name, label in labels.items()}


def _describe_policy(policy: Policy, retention_seconds: float) -> str:
    retries = describe_retries(policy, retention_seconds)
    if not policy.waits or policy.retried >= {400, 404}:
        return retries
    return gettext("{retries}, only for temporary errors").format(retries=retries)
