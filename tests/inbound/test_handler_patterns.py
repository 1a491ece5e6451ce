"""A handler's type is a name or a glob, also if it contains brackets."""

import pytest

from webhooks_app.inbound import InboundWebhook, handlers, webhook_handler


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
    called = [
        name
        for name in (matching, other)
        if any(handlers.match_handlers(InboundWebhook("stripe", name, b"")))
    ]
    assert called == [matching]
