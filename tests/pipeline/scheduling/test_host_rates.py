"""A host's own rate replaces HOST_RATE_LIMIT, and its tenants take turns."""

from collections import Counter

import pytest
from django.urls import reverse

from tests.support.pipeline.driving import ALIAS, claim, claimed, send, waiting
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app import conf
from webhooks_app.db.transactions import db_now
from webhooks_app.ops.doctor.deliveries import check_deliveries
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity

pytestmark = pytest.mark.django_db

HOST = "hooks.partner.example"
RATE = {"per_second": 1, "burst": 3}


def add_backlog(tenant, count, host=HOST, **values):
    endpoint = EndpointFactory(tenant_id=tenant, url=f"https://{host}/{tenant}", state__window=100, **values)
    waiting(endpoint, count)
    return endpoint


@pytest.mark.parametrize(("default", "other_count"), [({"per_second": 5}, 5), (None, 8)])
@pytest.mark.parametrize(("own", "own_count"), [(RATE, 3), ({"per_second": 7}, 7), (None, 8)])
def test_own_rate_replaces_the_default_only_for_its_host(configure, default, other_count, own, own_count):
    configure(HOST_RATE_LIMIT=default, RATE_LIMITS_BY_HOST={HOST: own})
    first = add_backlog("a", 4)
    second = add_backlog("b", 4, f"{HOST.upper()}:8443")
    other = add_backlog("c", 8, f"eu.{HOST}")
    counts = claimed(claim(first, second, other))
    assert (counts[first.pk] + counts[second.pk], counts[other.pk]) == (own_count, other_count)


@pytest.mark.slow
@pytest.mark.parametrize("burst", [4, 20])
def test_backlog_does_not_starve_another_tenant(configure, receiver, clock, burst):
    """Each response makes the backlog's endpoint due again, just as the next token becomes available."""
    configure(RATE_LIMITS_BY_HOST={HOST: {"per_second": 4, "burst": burst}})
    add_backlog("busy", 100)
    sent = Counter()
    responses = {}
    for step in range(240):
        if step == 42:
            quiet = add_backlog("quiet", 6)
        if record := responses.pop(step, None):
            record()
        lease = claim_deliveries(ALIAS, Capacity(1_000, 1_000), db_now(ALIAS))
        if lease.groups:
            sent.update(claimed(lease))
            responses[step + 5] = send(lease)
        assert sent.total() <= burst + 4 * step * 0.05 + 0.01
        clock.advance(seconds=0.05)
    assert sent[quiet.pk] == 6
    assert sent.total() >= 0.9 * 4 * 12


@pytest.mark.parametrize(
    ("host", "setting"), [(HOST, "RATE_LIMITS_BY_HOST"), ("a.example", "HOST_RATE_LIMIT")]
)
def test_reports_name_the_setting_that_applies(configure, receiver, clock, admin_client, host, setting):
    configure(HOST_RATE_LIMIT=RATE, RATE_LIMITS_BY_HOST={HOST: RATE})
    endpoint = add_backlog("a", 8, host)
    clock.advance(minutes=5)
    send(claim(endpoint))()
    [finding] = check_deliveries()
    assert f"Increase {setting}" in finding.fix
    page = admin_client.get(
        reverse("admin:webhooks_app_endpoint_change", args=[endpoint.pk]), {"tab": "settings"}
    )
    assert f"host limit ({setting})" in page.text


@pytest.mark.parametrize(
    ("name", "host"), [(" Hooks.Partner.Example.\r\n", HOST), ("bücher.example", "xn--bcher-kva.example")]
)
def test_name_is_normalized(configure, name, host):
    configure(RATE_LIMITS_BY_HOST={name: RATE})
    assert list(conf.current().RATE_LIMITS_BY_HOST) == [host]


@pytest.mark.parametrize(
    ("rates", "message"),
    [
        ({f"https://{HOST}": RATE}, "not a URL"),
        ({f"{HOST}/hooks": RATE}, "not a URL"),
        ({f"{HOST}:443": RATE}, "without a port"),
        ({"*.partner.example": RATE}, "wildcards"),
        ({".partner.example": RATE}, "wildcards"),
        ({"192.0.2.1": RATE}, "IP address"),
        ({"a.example,b.example": RATE}, "not a valid host name"),
        ({None: RATE}, "invalid entry None"),
        ({HOST: RATE, HOST.upper(): RATE}, "listed twice"),
        ({HOST: 9}, f"'{HOST}': must be"),
        ({HOST: {"per_second": 0}}, f"'{HOST}': per_second"),
        ([HOST], "must be a dict"),
    ],
)
def test_invalid_entry_is_named(settings, rates, message):
    settings.WEBHOOKS = {"RATE_LIMITS_BY_HOST": rates}
    _, [problem] = conf.load()
    assert message in problem.message


def test_ordered_backlogs_do_not_take_a_whole_round(configure):
    configure(RATE_LIMITS_BY_HOST={HOST: {"per_second": 1, "burst": 6}})
    endpoints = [add_backlog(tenant, 8, ordering="fifo", state__latency_ms=10) for tenant in "abc"]
    assert list(claimed(claim(*endpoints)).values()) == [2, 2, 2]
