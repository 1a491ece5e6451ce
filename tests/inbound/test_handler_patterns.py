"""A handler's type is a name or a glob, also if it contains brackets."""

import pytest

from webhooks_app.inbound import handlers, webhook_handler


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        ("customer.subscription.[cu]*", "customer.subscription.created", "customer.subscription.deleted"),
        ("customer.subscription.[!d]*", "customer.subscription.updated", "customer.subscription.deleted"),
        ("invoice.[abcdefgh]*", "invoice.created", "invoice.paid"),
        ("[abcdefghijklmnopqrstuvwxyz_]*.paid", "invoice.paid", "Invoice.paid"),
        ("invoice.[cudpfsvm]*", "invoice.paid", "invoice.overdue"),
        ("*[address]*", "account[address].updated", "invoice.paid"),
        ("*[lineItems]*", "order[lineItems].updated", "invoice.paid"),
        ("*[line-items]*", "order[line-items].updated", "invoice.paid"),
        ("*[v2_settings]*", "account[v2_settings].updated", "invoice.paid"),
        ("*[[]id]*", "account[id].updated", "invoice.paid"),
        ("v[0-9].ping", "v2.ping", "va.ping"),
        ("invoice.pai?", "invoice.paid", "invoice.paid.late"),
        ("items[0].*", "items[0].added", "items[1].added"),
        ("v2.core.account[identity].updated", "v2.core.account[identity].updated", "v2.core.account.updated"),
        ("*[requirements]*", "v2.core.account[requirements].updated", "invoice.paid"),
        (
            "v2.core.account[configuration.merchant]*",
            "v2.core.account[configuration.merchant].x",
            "v2.core.account.x",
        ),
        ("v?.core.account[defaults].*", "v2.core.account[defaults].updated", "v2.core.accounts.updated"),
    ],
)
def test_handler_pattern_matches_literally_or_as_a_glob(pattern, matching, other):
    webhook_handler("stripe", pattern)(print)
    called = [name for name in (matching, other) if handlers.match_handlers("stripe", name, {})]
    assert called == [matching]


@pytest.mark.parametrize(
    ("provider", "headers", "name", "event_type", "is_called"),
    [
        ("github", {}, "pull_request", "pull_request.opened", True),
        ("github", {}, "pull_request", "pull_request_review.submitted", False),
        ("github", {}, "pull_request.closed", "pull_request.opened", False),
        ("enterprise", {"x-github-event": "issues"}, "issues", "issues.closed", True),
        ("adyen", {}, "CAPTURE", "CAPTURE.false", False),
        ("stripe", {}, "customer", "customer.deleted", False),
    ],
)
def test_only_githubs_own_name_matches_all_actions(provider, headers, name, event_type, is_called):
    webhook_handler(provider, name)(print)
    assert bool(handlers.match_handlers(provider, event_type, headers)) is is_called
