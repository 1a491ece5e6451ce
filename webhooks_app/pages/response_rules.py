"""Tell a customer how a receiver must respond, by the policy and the settings of its endpoint."""

from collections.abc import Collection
from itertools import groupby

from django.utils.formats import number_format
from django.utils.translation import gettext, ngettext

from ..core.retries.policies import Policy
from ..destinations.policy import get_endpoint_policy
from ..models import Endpoint
from .policies import describe_retries, format_span
from .texts import isolate_bidi


def list_response_rules(endpoint: Endpoint, retention_seconds: float) -> tuple[str, ...]:
    """Return one line each on the timeout, retries, duplicates, order and disabling."""
    policy = get_endpoint_policy(endpoint)
    return (
        _describe_success(policy, needs_receipt=bool(endpoint.receipts)),
        _describe_failure(policy, retention_seconds),
        gettext("An event can arrive more than once. Detect duplicates by each event's ID in the body.")
        if endpoint.batch
        else gettext("An event can arrive more than once. Detect duplicates by the header “webhook-id”."),
        _describe_order(endpoint.ordering),
        _describe_disabling(policy),
    )


def _describe_success(policy: Policy, *, needs_receipt: bool) -> str:
    seconds = policy.total_timeout  # `format_span()` could round it up.
    # A fraction has the same plural form as 100.
    unit = ngettext("{count} second", "{count} seconds", 100 if seconds % 1 else int(seconds))
    timeout = unit.format(count=number_format(f"{seconds:g}"))
    text = gettext("Respond with a 2xx status within {timeout}, and do slow work afterward.")
    receipt = gettext("Also confirm each event with a receipt.") if needs_receipt else ""
    return f"{text.format(timeout=timeout)} {receipt}".rstrip()


def _describe_failure(policy: Policy, retention_seconds: float) -> str:
    if not policy.waits:
        return gettext("Failed requests are not retried.")
    text = (
        gettext("Timeouts, connection errors and the statuses {statuses} are retried: {retries}.")
        if policy.retried
        else gettext("Timeouts and connection errors are retried: {retries}.")
    )
    statuses = isolate_bidi(_format_ranges(policy.retried))
    return text.format(statuses=statuses, retries=describe_retries(policy, retention_seconds))


def _format_ranges(numbers: Collection[int]) -> str:
    """Return a text such as "408, 500–599"."""
    groups = groupby(enumerate(sorted(numbers)), key=lambda pair: pair[1] - pair[0])
    runs = [[number for _, number in pairs] for _, pairs in groups]
    return ", ".join(f"{run[0]}–{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)


def _describe_order(ordering: str) -> str:
    if ordering == Endpoint.Ordering.FIFO:
        return gettext(
            "Events are sent in order, except for resends and replays. A retry delays later events."
        )
    if ordering == Endpoint.Ordering.SUBJECT:
        return gettext("Only events about the same object are sent in order, except for resends and replays.")
    return gettext("Events can arrive out of order.")


def _describe_disabling(policy: Policy) -> str:
    sentences = []
    if policy.gone_disables:
        sentences.append(gettext("The status 410 disables the endpoint."))
    if policy.honours_control:
        text = gettext("The response header “{header}” disables the endpoint.")
        sentences.append(text.format(header=isolate_bidi("webhook-delivery: disable")))
    if rule := policy.auto_disable:
        text = gettext("The endpoint is disabled after {count} or more failures in a row over about {span}.")
        sentences.append(text.format(span=format_span(max(rule.span, rule.start_span)), count=rule.failures))
    return " ".join(sentences) or gettext("Failures do not disable the endpoint.")
