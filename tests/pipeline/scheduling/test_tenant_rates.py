"""A tenant's own rate replaces TENANT_RATE_LIMIT, according to what its receiver gets."""

import math
from decimal import Decimal
from fractions import Fraction

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.fixtures import api, known_hosts, tenants
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.tenancy import Host
from webhooks_app import conf, endpoints
from webhooks_app.checks.integrations import check_tenancy
from webhooks_app.core.retries.rate import Rate
from webhooks_app.db import tenancy
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Attempt, Tenant
from webhooks_app.ops.doctor.deliveries import check_deliveries
from webhooks_app.ops.undelivered.rate_limits import find_limiting_rate
from webhooks_app.ops.undelivered.stalls import find_stalls

__all__ = ["api", "known_hosts", "tenants"]

pytestmark = pytest.mark.django_db

DEFAULT = {"per_second": 2, "burst": 2}
RATES = {}


class Plans(Host):
    def rate_limit_of(self, tenant_id):
        if RATES.get(tenant_id) == "bad query":
            with connection.cursor() as cursor:
                cursor.execute("SELECT * FROM missing_plans")
        return RATES.get(tenant_id)


class RatesAndNames:
    def names_of(self, tenant_ids):
        return {}

    def rate_limit_of(self, tenant_id):
        return None


@pytest.fixture(autouse=True)
def limits(configure):
    configure(TENANT_RATE_LIMIT=DEFAULT, HOST_RATE_LIMIT=None)
    yield
    RATES.clear()


@pytest.fixture(params=["model", "class", "model beside a class without the method"])
def set_rate(request, configure):
    if request.param == "class":
        configure(TENANCY=f"{__name__}.Plans")
        Tenant.objects.update_or_create(id="acme", defaults={"rate_per_second": 1000})  # This is ignored.
    elif request.param != "model":
        configure(TENANCY="tests.support.pipeline.tenancy.Host")

    def set_rate(per_second):
        if request.param == "class":
            RATES["acme"] = per_second and {"per_second": per_second}
        else:
            Tenant.objects.update_or_create(id="acme", defaults={"rate_per_second": per_second})

    return set_rate


@pytest.fixture
def count_requests(wait, receiver):
    """Return a function that counts each tenant's requests during some seconds of a backlog."""
    endpoints = {
        "acme": EndpointFactory.create_batch(2, tenant_id="acme"),
        "globex": [EndpointFactory(tenant_id="globex")],
    }
    emit_for("acme", 40)
    emit_for("globex", 40)

    def count(seconds):
        receiver.requests.clear()
        for _ in range(seconds * 2):
            wait(seconds=0.5)
        return {tenant: sum(len(receiver.to(row)) for row in own) for tenant, own in endpoints.items()}

    count.acme = endpoints["acme"][0]
    return count


@pytest.mark.parametrize(("per_second", "low", "high"), [(0.5, 4, 6), (6, 48, 66), (None, 16, 22)])
def test_rate_replaces_the_default_for_one_tenant(set_rate, count_requests, per_second, low, high):
    set_rate(per_second)
    counts = count_requests(10)
    assert low <= counts["acme"] <= high
    assert 16 <= counts["globex"] <= 22


def test_changes_apply_within_seconds_and_without_a_default(set_rate, configure, count_requests):
    configure(TENANT_RATE_LIMIT=None)
    set_rate(0.001)
    assert count_requests(2) == {"acme": 1, "globex": 40}
    assert find_limiting_rate(endpoints.get(count_requests.acme), timezone.now()) == "tenant"
    set_rate(5)
    assert count_requests(6)["acme"] >= 5
    set_rate(0.1)
    assert count_requests(5)["acme"] <= 1
    set_rate(None)
    assert count_requests(6)["acme"] > 40


@pytest.mark.parametrize("stored", [0, -5, -math.inf])
def test_invalid_stored_rate_lifts_no_limit(count_requests, stored):
    Tenant.objects.update_or_create(id="acme", defaults={"rate_per_second": stored, "rate_burst": 0})
    counts = count_requests(3)
    assert counts["acme"] == 1
    assert counts["globex"] >= 4


@pytest.mark.parametrize(
    "result",
    ["bad query", 500, 0, False, {}, {"per_second": 0}, {"per_second": math.nan}, {"rate": 5}],
    ids=str,
)
def test_failing_lookup_holds_only_that_tenant_and_is_reported(
    configure, count_requests, wait, caplog, result
):
    configure(TENANCY=f"{__name__}.Plans", TENANT_RATE_LIMIT=None)
    RATES["acme"] = result
    assert count_requests(1) == {"acme": 0, "globex": 40}
    assert "missing_plans" in caplog.text or "rate_limit_of('acme') returned" in caplog.text
    wait(minutes=20)
    stalls = find_stalls(timezone.now())
    assert {stall.endpoint.tenant_id for stall in stalls} == {"acme"}
    assert "TENANCY" in stalls[0].error
    del RATES["acme"]
    wait(minutes=1)
    assert Attempt.objects.count() == 120


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        ({"per_second": Decimal("2.50")}, Rate(2.5, 2.5)),
        ({"per_second": Decimal("0.001"), "burst": Decimal(10)}, Rate(0.001, 10)),
        ({"per_second": Fraction(30, 60)}, Rate(0.5, 1)),
        ({"per_second": 5, "burst": None}, Rate(5, 5)),
        ({"per_second": None, "burst": None}, None),
        ({"per_second": None, "burst": 10}, None),
        ({"per_second": None}, None),
    ],
    ids=str,
)
def test_class_can_return_column_values(configure, result, expected):
    configure(TENANCY=f"{__name__}.Plans")
    RATES["acme"] = result
    assert tenancy.resolve_tenant_rate("acme") == expected


@pytest.mark.parametrize(
    ("result", "reason"),
    [
        ({"per_second": "fast"}, "per_second: must be a number"),
        ({"per_second": True}, "per_second: must be a number"),
        ({"per_second": Decimal("sNaN")}, "per_second: must be a number"),
        ({"per_second": Decimal(0)}, "per_second: must be from"),
        ({"per_second": None, "rate": 5}, "rate: unknown field"),
        ({"burst": None}, "per_second: is required"),
    ],
    ids=str,
)
def test_doctor_names_an_invalid_rate(configure, wait, result, reason):
    configure(TENANCY=f"{__name__}.Plans")
    RATES["acme"] = result
    EndpointFactory(tenant_id="acme")
    emit_for("acme", 1)
    wait(seconds=1)
    for minutes in (1, 20):  # The delivery is overdue, and then stalled.
        wait(minutes=minutes)
        (finding,) = check_deliveries()
        assert f"rate_limit_of() returned an invalid rate ({reason}" in finding.message


def test_class_with_a_rate_needs_the_other_methods(configure):
    configure(TENANCY=f"{__name__}.RatesAndNames")
    assert [message.id for message in check_tenancy(conf.current())] == ["webhooks_app.E012"]


def test_sending_reads_the_rate_without_a_query_of_its_own(count_requests):
    Tenant.objects.update_or_create(id="acme", defaults={"rate_per_second": 3})
    with CaptureQueriesContext(connection) as queries:
        count_requests(1)
    reads = [query["sql"] for query in queries if "rate_per_second" in query["sql"]]
    assert reads
    assert all("e.max_in_flight" in sql for sql in reads)


def test_no_rate_is_looked_up_for_an_endpoint_without_a_tenant():
    endpoint = EndpointFactory(tenant_id=None)
    with CaptureQueriesContext(connection) as queries:
        endpoints.update(endpoint, rate_limit={"per_second": 5})
    assert not any("rate_per_second" in query["sql"] for query in queries)


@pytest.mark.parametrize(
    ("own", "host", "requested", "expected"),
    [
        (None, None, 2, None),
        (None, None, 500, "the account's endpoints share a limit of 2 per"),
        (600, None, 500, None),
        (0.5, None, 1, "the account's endpoints share a limit of 0.5 per"),
        (600, 400, 500, "the endpoints of this host share a limit of 400 per"),
    ],
)
def test_unreachable_endpoint_rate_gets_a_warning(api, set_rate, configure, own, host, requested, expected):
    configure(HOST_RATE_LIMIT=host and {"per_second": host})
    set_rate(own)
    key = api("tenant:acme")
    rate = {"rate_limit": {"per_second": requested}}
    created = key.post("/webhooks", {"url": "https://x.hooks.test/", "events": ["order.*"], **rate})
    updated = key.patch(f"/webhooks/{rows.endpoint('acme').public_id}", rate)
    for response in (created, updated):
        assert response.json()["rate_limit"]["per_second"] == requested
        warnings = [text for text in response.json().get("warnings", []) if "cannot be reached" in text]
        assert [expected in text for text in warnings] == ([True] if expected else [])


@pytest.mark.parametrize(
    ("overrides", "names"),
    [
        ({"waits": [86_400] * 13}, "max_window"),
        ({"waits": [60] * 30}, "max_attempts"),
        ({"waits": [0]}, "min_wait and max_window"),
        ({"window": 10**6}, "max_window"),
        ({"total_timeout": 61}, "min_timeout and max_total_timeout"),
        ({"breaker": {"failures": 5, "open_seconds": 0}}, "min_probe_wait"),
        ({"breaker": {"failures": 0}}, None),
        ({"window": "long"}, None),
    ],
)
def test_error_about_a_bound_names_the_setting(configure, overrides, names):
    with pytest.raises(InvalidRequest) as raised:
        endpoints.update(rows.endpoint("acme"), policy_overrides=overrides)
    configure(POLICIES={"patient": {"base": "standard", **overrides}})
    for error in (raised.value, conf.load()[1][0]):
        assert f"(see {names} in POLICY_BOUNDS)" in str(error) if names else "POLICY_BOUNDS" not in str(error)
