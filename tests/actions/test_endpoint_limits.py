"""Validation and defaults for an endpoint's ordering, rate limit and policy."""

import math

import pytest

from tests.support.actions.builders import OPERATOR, URL, make_delivery, make_endpoint, tenant
from tests.support.pipeline.driving import due_endpoint_ids
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import AuditEntry, Delivery, Endpoint
from webhooks_app.pipeline.publisher import FAN_OUT

pytestmark = pytest.mark.django_db

OWN = {
    "POLICIES": {"patient": {"base": "standard", "default_ordering": "subject", "default_max_in_flight": 7}}
}


def get_errors(**values) -> list[tuple[str, str]]:
    """Return the validation errors of a registration request."""
    with pytest.raises(InvalidRequest) as caught:
        register_endpoint(OPERATOR, {"url": URL, "events": ["*"], "tenant_id": "acme", **values})
    return caught.value.errors


def paths(**values) -> list[str]:
    return [path for path, _ in get_errors(**values)]


@pytest.mark.once
@pytest.mark.parametrize(
    ("given", "ordering", "in_flight"),
    [
        ({}, "none", 100),
        ({"policy": "strict"}, "none", 100),
        ({"policy": "quick"}, "fifo", 1),
        ({"policy": "quick", "ordering": "none"}, "none", 1),
        ({"policy": "quick", "ordering": "none", "max_in_flight": 9}, "none", 9),
        ({"policy": "quick", "ordering": "subject"}, "subject", 1),
        ({"policy": "quick", "max_in_flight": 1}, "fifo", 1),
        ({"ordering": "fifo"}, "fifo", 1),
        ({"ordering": "fifo", "max_in_flight": 1}, "fifo", 1),
        ({"ordering": "subject"}, "subject", 100),
        ({"ordering": "subject", "max_in_flight": 4}, "subject", 4),
        ({"policy": "patient"}, "subject", 7),
        ({"policy": "patient", "ordering": "fifo"}, "fifo", 1),
    ],
)
def test_policy_supplies_omitted_values(network, given, ordering, in_flight):
    network(**OWN)
    row = make_endpoint(**given)
    row.refresh_from_db()
    assert (row.ordering, row.max_in_flight) == (ordering, in_flight)


@pytest.mark.parametrize(
    "given",
    [
        {"ordering": "fifo", "max_in_flight": 2},
        {"policy": "quick", "max_in_flight": 2},
    ],
)
def test_fifo_allows_one_request_in_flight(given):
    assert paths(**given) == ["max_in_flight"]


@pytest.mark.parametrize(
    "given",
    [
        *({"min_in_flight": value} for value in (0, 1.5, True, "3", 101)),
        {"min_in_flight": 1_001, "max_in_flight": 1_000},
        {"min_in_flight": 2, "ordering": "fifo"},
    ],
)
def test_invalid_min_in_flight_is_rejected(given):
    assert paths(**given) == ["min_in_flight"]


@pytest.mark.parametrize("given", [{"ordering": "fifo"}, {"policy": "quick"}])
def test_min_in_flight_error_names_fifo_ordering(given):
    assert get_errors(min_in_flight=30, **given) == [
        ("min_in_flight", "must be 1 or unset when ordering is fifo")
    ]


def test_invalid_max_in_flight_is_not_compared_with_the_minimum():
    assert paths(min_in_flight=5, max_in_flight=0) == ["max_in_flight"]


@pytest.mark.parametrize("changes", [{"max_in_flight": 29}, {"min_in_flight": 51}])
def test_update_keeps_min_in_flight_within_the_maximum(changes):
    endpoint = make_endpoint(min_in_flight=30, max_in_flight=50)
    with pytest.raises(InvalidRequest) as caught:
        update_endpoint(OPERATOR, endpoint, changes)
    assert [path for path, _ in caught.value.errors] == list(changes)
    updated = update_endpoint(OPERATOR, endpoint, {"min_in_flight": 29, "max_in_flight": 29}).endpoint
    assert (updated.min_in_flight, updated.max_in_flight) == (29, 29)


@pytest.mark.parametrize("value", ["FIFO", "random", "", 1, True, ["fifo"]])
def test_unknown_ordering_is_rejected(value):
    [(path, message)] = get_errors(ordering=value)
    assert path == "ordering"
    assert "none, fifo, subject" in message


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        (None, None),
        ({"per_second": 5, "burst": 10}, {"per_second": 5, "burst": 10}),
        ({"per_second": 0.25}, {"per_second": 0.25, "burst": 1.0}),
        ({"per_second": 40}, {"per_second": 40, "burst": 40.0}),
    ],
)
def test_rate_limit_is_stored_with_its_burst(given, stored):
    row = make_endpoint(rate_limit=given)
    row.refresh_from_db()
    assert row.rate_limit == stored


@pytest.mark.parametrize(
    ("value", "path"),
    [
        (5, "rate_limit"),
        ([], "rate_limit"),
        ({}, "rate_limit/per_second"),
        ({"burst": 5}, "rate_limit/per_second"),
        ({"per_second": 0}, "rate_limit/per_second"),
        ({"per_second": -1}, "rate_limit/per_second"),
        ({"per_second": math.nan}, "rate_limit/per_second"),
        ({"per_second": math.inf}, "rate_limit/per_second"),
        ({"per_second": 10**400}, "rate_limit/per_second"),
        ({"per_second": True}, "rate_limit/per_second"),
        ({"per_second": "5"}, "rate_limit/per_second"),
        ({"per_second": 5, "burst": 0}, "rate_limit/burst"),
        ({"per_second": 5, "burst": math.nan}, "rate_limit/burst"),
        ({"per_second": 5, "per_minute": 300}, "rate_limit/per_minute"),
    ],
)
def test_invalid_rate_limit_is_rejected(value, path):
    assert paths(rate_limit=value) == [path]


@pytest.mark.parametrize("name", ["standard", "strict", "exponential", "quick", "patient"])
def test_preset_and_custom_policies_are_accepted(network, name):
    network(**OWN)
    assert make_endpoint(policy=name).policy == name


@pytest.mark.parametrize("name", ["hopeful", "Standard", 7, ["strict"]])
def test_unknown_policy_error_lists_the_choices(network, name):
    network(**OWN)
    [(path, message)] = get_errors(policy=name)
    assert path == "policy"
    assert "standard, strict, exponential, quick, patient" in message


@pytest.mark.parametrize(
    ("overrides", "path", "bound"),
    [
        ({"waits": [0.5]}, "policy_overrides/waits/0", "5"),
        ({"waits": [5, 0]}, "policy_overrides/waits/1", "5"),
        ({"waits": [5] * 6}, "policy_overrides/waits", "5"),
        ({"waits": [86_400, 86_401]}, "policy_overrides/waits", "172800"),
        ({"jitter": 0.6}, "policy_overrides/jitter", "0.5"),
        ({"total_timeout": 61}, "policy_overrides/total_timeout", "60"),
        ({"breaker": {"failures": 0}}, "policy_overrides/breaker/failures", "1"),
        ({"auto_disable": True}, "policy_overrides/auto_disable", "false"),
        ({"retried": [200]}, "policy_overrides/retried/0", "300"),
    ],
)
def test_overrides_respect_policy_bounds(network, overrides, path, bound):
    network(POLICY_BOUNDS={"max_attempts": 6, "max_window": 172_800})
    [(named, message)] = get_errors(policy="strict", policy_overrides=overrides)
    assert named == path
    assert bound in message


def test_overrides_are_stored_as_given():
    given = {"waits": [1, 2.5], "breaker": False, "auto_disable": {"span": 3600}}
    row = make_endpoint(policy="strict", policy_overrides=given)
    row.refresh_from_db()
    assert row.policy_overrides == given


def test_all_errors_are_reported_together():
    given = {"ordering": "x", "rate_limit": 1, "policy": "x", "max_in_flight": 0}
    assert set(paths(**given)) == set(given)


def test_changing_to_fifo_requires_max_in_flight_of_one():
    row = make_endpoint()
    with pytest.raises(InvalidRequest) as caught:
        update_endpoint(tenant(), row, {"ordering": "fifo"})
    assert [path for path, _ in caught.value.errors] == ["max_in_flight"]
    changed = update_endpoint(tenant(), row, {"ordering": "fifo", "max_in_flight": 1}).endpoint
    assert (changed.ordering, changed.max_in_flight) == ("fifo", 1)
    with pytest.raises(InvalidRequest):
        update_endpoint(tenant(), row, {"max_in_flight": 2})
    assert (
        update_endpoint(tenant(), row, {"max_in_flight": 2, "ordering": "none"}).endpoint.max_in_flight == 2
    )


def test_inconsistent_ordering_does_not_block_other_updates():
    row = make_endpoint()
    Endpoint.objects.update(ordering="fifo", max_in_flight=5)
    assert update_endpoint(tenant(), row, {"description": "new"}).endpoint.description == "new"


def test_pending_deliveries_keep_their_ordering():
    row = make_endpoint()
    make_delivery(row)
    make_delivery(row, lane="1:a", due_at=None, priority=3)
    before = list(Delivery.objects.order_by("pk").values())
    update_endpoint(tenant(), row, {"ordering": "fifo", "max_in_flight": 1})
    assert list(Delivery.objects.order_by("pk").values()) == before


def test_policy_change_keeps_the_ordering():
    row = make_endpoint()
    changed = update_endpoint(tenant(), row, {"policy": "quick"}).endpoint
    assert (changed.policy, changed.ordering, changed.max_in_flight) == ("quick", "none", 100)


def test_rate_limit_can_be_set_and_removed():
    row = make_endpoint()
    changed = update_endpoint(tenant(), row, {"rate_limit": {"per_second": 2}}).endpoint
    assert changed.rate_limit == {"per_second": 2, "burst": 2.0}
    assert update_endpoint(tenant(), row, {"rate_limit": None}).endpoint.rate_limit is None


def test_changes_are_audited_with_their_values():
    update_endpoint(tenant(), make_endpoint(), {"ordering": "subject", "rate_limit": {"per_second": 2}})
    details = AuditEntry.objects.latest("id").details
    assert details == {
        "fields": ["ordering", "rate_limit"],
        "ordering": "subject",
        "rate_limit": {"per_second": 2, "burst": 2.0},
    }


@pytest.mark.parametrize(
    ("change", "moves"),
    [
        ({"policy": "strict"}, True),
        ({"policy_overrides": {"breaker": False}}, True),
        ({"rate_limit": {"per_second": 9}}, True),
        ({"max_in_flight": 200}, True),
        ({"ordering": "subject"}, False),
        ({"description": "new"}, False),
    ],
)
def test_changing_a_limit_schedules_a_poll(wakes, django_capture_on_commit_callbacks, change, moves):
    row = make_endpoint()
    with django_capture_on_commit_callbacks(execute=True):
        update_endpoint(tenant(), row, change)
    assert (wakes, due_endpoint_ids()) == (([FAN_OUT], [row.pk]) if moves else ([], []))
