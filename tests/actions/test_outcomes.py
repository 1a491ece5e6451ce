"""What became of an event at each endpoint: a delivery, or a reason that is true and reveals nothing new."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, partner, tenant
from tests.support.actions.outcomes import LARGE, add, build_every_reason, publish, record
from tests.support.pipeline.fixtures import clock, wait
from webhooks_app import (
    Actor,
    broadcast,
    endpoints,
    event_type,
    list_outcomes,
    tasks,
    withdraw_events,
)
from webhooks_app.actions.deliveries import filtering
from webhooks_app.actions.retention.erase import erase
from webhooks_app.exceptions import InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import Delivery, Downtime, Event, Partner, Tenant
from webhooks_app.pages.outcomes import choose_step, describe_reason
from webhooks_app.pipeline.fan_out import batch, match
from webhooks_app.worker import inline

__all__ = ["clock", "wait"]

pytestmark = pytest.mark.django_db


def outcome_at(endpoint, event_id, **options):
    (outcome,) = (row for row in list_outcomes(event_id, **options).rows if row.endpoint == endpoint)
    return outcome


def reason_at(endpoint, event_id):
    outcome = outcome_at(endpoint, event_id)
    return outcome.reason, outcome.by_current_settings


def listed(event_id, **options):
    return [row.endpoint for row in list_outcomes(event_id, **options).rows]


def finish(state, **filters):
    now = timezone.now()
    delivered_at = now if state == "delivered" else None
    Delivery.objects.filter(**filters).update(
        state=state, due_at=None, finished_at=now, first_delivered_at=delivered_at
    )


def test_every_reason():
    for reason, (event_id, _, name) in build_every_reason().items():
        rows = {row.endpoint.description: row for row in list_outcomes(event_id).rows}
        assert len(rows) == 9
        assert (rows[name].reason, rows[name].delivery, rows[name].by_current_settings) == (
            reason,
            None,
            False,
        )
        assert rows[name].is_missed == (reason == "disabled")
        assert rows[name].is_recoverable == (reason in ("disabled", "added_later", "unknown"))
        assert all((row.delivery is None) != (row.reason is None) for row in rows.values())


def test_filter_names_the_condition():
    endpoint = add(filter=LARGE)
    assert outcome_at(endpoint, publish()).conditions == [
        '{"data.total": {"$gte": 100}} is not met. The event has 12.'
    ]


@pytest.mark.parametrize(
    ("conditions", "expected"),
    [
        ({"data.total": 100}, "total is 50, but must be 100."),
        ({"data.total": {"$ne": 50}}, "total is 50, but must not be 50."),
        ({"data.total": {"$in": [1, "50"]}}, 'total is 50, but must be one of 1, "50".'),
        ({"data.total": {"$nin": [1, 50]}}, "total is 50, but must not be any of 1, 50."),
        ({"data.total": {"$gt": 50}}, "total is 50, but must be greater than 50."),
        ({"data.total": {"$gte": 100}}, "total is 50, but must be at least 100."),
        ({"data.total": {"$lt": 50}}, "total is 50, but must be less than 50."),
        ({"data.total": {"$lte": 10}}, "total is 50, but must be at most 10."),
        ({"data.type": {"$startsWith": "b"}}, 'data.type is "gift", but must start with "b".'),
        ({"data.total": {"$exists": False}}, "total is 50, but must be absent."),
        ({"data.a.b": {"$exists": True}}, "a.b is missing, but must be present."),
        ({"type": "{field}"}, 'type is "order.paid", but must be "{field}".'),
        ({"data": None}, "data is {…}, but must be null."),
        ({"data.empty": True}, "empty is [], but must be true."),
        ({"data.tags": "c"}, 'tags has the values "a", "b", but one of them must be "c".'),
        ({"data.tags": {"$ne": "a"}}, 'tags has the values "a", "b", but must not be "a".'),
        ({"data.email": "x"}, 'email must be "x". Personal fields are not shown.'),
        ({"$not": {"data.total": 50}}, "total is 50, but must not be 50."),
        ({"$not": {"data.total": {"$ne": 1}}}, "total is 50, but must be 1."),
        ({"$not": {"data.total": {"$in": [1, 50]}}}, "total is 50, but must not be any of 1, 50."),
        ({"$not": {"data.total": {"$nin": [1, 2]}}}, "total is 50, but must be one of 1, 2."),
        ({"$not": {"data.total": {"$gt": 1}}}, "total is 50, but must not be greater than 1."),
        ({"$not": {"data.total": {"$gte": 1}}}, "total is 50, but must not be 1 or more."),
        ({"$not": {"data.total": {"$lt": 99}}}, "total is 50, but must not be less than 99."),
        ({"$not": {"data.total": {"$lte": 99}}}, "total is 50, but must not be 99 or less."),
        ({"$not": {"data.type": {"$startsWith": "g"}}}, 'data.type is "gift", but must not start with "g".'),
        ({"$not": {"data.total": {"$exists": True}}}, "total is 50, but must be absent."),
        ({"$not": {"data.a": {"$exists": False}}}, "a is missing, but must be present."),
        ({"data.a": 1, "data.total": 1}, "a is missing, but must be 1. total is 50, but must be 1."),
        (
            {"$or": [{"data.total": 1}, {"data.a": 1}]},
            "total is 50, but must be 1 (one of several alternatives). "
            "a is missing, but must be 1 (one of several alternatives).",
        ),
        (
            {"$not": {"data.empty": {"$ne": 1}, "data.total": 50}},
            "empty is [], but must be 1 (one of several alternatives). "
            "total is 50, but must not be 50 (one of several alternatives).",
        ),
        ({"$not": {"$or": [{"data.total": 50}, {"data.a": 1}]}}, "total is 50, but must not be 50."),
    ],
)
def test_pages_show_a_condition_as_a_sentence(conditions, expected):
    event_type("order.paid", personal=["email"])
    endpoint = add(filter=conditions)
    data = {"total": 50, "type": "gift", "tags": ["a", "b"], "empty": [], "email": "ann@example.com"}
    text = describe_reason(outcome_at(endpoint, publish(data=data)))
    assert text.startswith(f"The endpoint's filter excludes the event. {expected}")


@pytest.mark.parametrize(
    ("options", "personal", "is_doubtful"),
    [
        ({"REDACT": {"invoice.*": {"note": "drop"}}}, [], False),
        ({"REDACT": {"order.*": {"card": "drop"}}}, [], False),
        ({"MAX_TEXT_BYTES": 1_000}, [], False),
        ({}, ["card"], False),
        ({"REDACT": {"order.*": {"note": "hash"}}}, [], True),
        ({"MAX_TEXT_BYTES": 300}, [], True),
        ({}, ["note"], True),
    ],
)
def test_unedited_filter_is_doubted_only_if_privacy_rules_alter_its_field(
    network, options, personal, is_doubtful
):
    network(**options)
    event_type("order.paid", personal=personal)
    endpoint = add(filter={"data.note": "urgent"})
    event_id = publish(data={"note": "€" * 200, "card": "1111"})
    assert reason_at(endpoint, event_id) == ("filter", is_doubtful)


def test_no_reason_is_guessed_after_a_filter_was_loosened():
    endpoint = add(filter=LARGE)
    event_id = publish()
    endpoints.update(endpoint, filter=None)
    assert describe_reason(outcome_at(endpoint, event_id)) == (
        "No reason is known. The endpoint's settings, such as its event types or filter, may have changed "
        "since the event."
    )


def test_reason_after_an_edit_is_by_the_current_settings():
    endpoint = add(types=["invoice.*"])
    event_id = publish()
    endpoints.update(endpoint, event_types=["order.*"], channels=["eu"])
    assert reason_at(endpoint, event_id) == ("channel", True)
    endpoints.update(endpoint, channels=None, filter=LARGE)
    assert reason_at(endpoint, event_id) == ("filter", True)
    assert reason_at(endpoint, publish()) == ("filter", False)


def test_only_events_of_a_downtime_are_blamed_on_it():
    endpoint = add(types=["invoice.*"])
    before = publish()
    endpoints.update(endpoint, event_types=["order.*"], enabled=False)
    during = publish(occurred_at=timezone.now() - timedelta(days=2))
    assert [reason_at(endpoint, event_id)[0] for event_id in (before, during)] == ["unknown", "disabled"]
    endpoints.update(endpoint, enabled=True, event_types=["invoice.*"])
    after = publish()
    assert reason_at(endpoint, during) == ("disabled", False)
    assert not outcome_at(endpoint, during).is_missed
    endpoints.update(endpoint, event_types=["order.*"])
    assert [reason_at(endpoint, event_id)[0] for event_id in (before, during, after)] == [
        "unknown",
        "disabled",
        "unknown",
    ]
    Downtime.objects.all().delete()  # As after its events were dismissed.
    assert reason_at(endpoint, during) == ("unknown", False)


def test_time_of_fan_out_decides_whether_the_endpoint_was_disabled():
    endpoint = add()
    event_id = record(deliver_at=timezone.now() + timedelta(hours=1))
    endpoints.update(endpoint, enabled=False)
    inline.fan_out()
    endpoints.update(endpoint, enabled=True)
    assert reason_at(endpoint, event_id) == ("disabled", False)


def test_disabled_endpoint_did_not_miss_what_it_does_not_subscribe_to():
    endpoint = add(types=["invoice.*"], enabled=False)
    assert reason_at(endpoint, publish()) == ("event_type", False)


def test_enabling_does_not_hide_that_the_endpoint_would_not_get_the_event():
    filtered = add(filter=LARGE, enabled=False)
    testing = add(environment="test", enabled=False)
    event_id = publish()
    for endpoint in (filtered, testing):
        endpoints.update(endpoint, enabled=True)
    outcome = outcome_at(filtered, event_id)
    assert describe_reason(outcome) == (
        "The endpoint was disabled at the time. The endpoint's current settings exclude the event too."
    )
    assert choose_step(outcome) == "settings"
    assert (
        reason_at(testing, event_id) == reason_at(add(environment="test"), event_id) == ("environment", False)
    )


def test_backdated_event_is_not_older_than_the_endpoint():
    endpoint = add(channels=["eu"])
    assert reason_at(endpoint, publish(occurred_at=timezone.now() - timedelta(days=2))) == ("channel", False)


def test_endpoint_that_fan_out_saw_is_judged_by_its_settings():
    """An endpoint gets the earlier events of the transaction that creates it, if it subscribes to them."""
    event_id = record()
    endpoint = add(types=["invoice.*"])
    inline.fan_out()
    assert reason_at(endpoint, event_id) == ("event_type", False)
    assert reason_at(add(types=["invoice.*"]), event_id) == ("added_later", False)


def test_withdrawn_event_is_not_missed():
    working, disabled = add(), add(enabled=False)
    event_id = publish()
    waiting_id = record()
    withdraw_events("order.paid", since=timezone.now() - timedelta(hours=1))
    assert outcome_at(working, event_id).delivery.last_error == "event_cancelled"
    outcome = outcome_at(disabled, event_id)
    assert (outcome.reason, outcome.is_missed, outcome.is_recoverable) == ("disabled", False, False)
    assert {row.reason for row in list_outcomes(waiting_id).rows} == {"event_cancelled"}


def test_unfinished_fan_out_and_its_erasure(monkeypatch):
    first, second = add(), add()
    monkeypatch.setattr(batch, "plan_batch", lambda items, found: match.plan_batch(items, found, 1))
    event_id = record(identity="ann")
    batch.fan_out_batch("default", "default")
    assert outcome_at(first, event_id).delivery.state == "pending"
    assert reason_at(second, event_id) == ("not_fanned_out", False)
    erase(OPERATOR, tenant_id="acme", identity_id="ann")
    inline.run_jobs()
    assert outcome_at(first, event_id).delivery.last_error == "event_erased"
    assert reason_at(second, event_id) == ("event_erased", False)


@pytest.mark.parametrize("later_days", [3, 30])
def test_pruned_delivery_is_not_reported_as_never_sent(network, wait, clock, later_days):
    network(RETENTION_DAYS=3)
    pruned, kept, filtered, recovered = add(), add(), add(filter=LARGE), add(enabled=False)
    event_id = publish()
    endpoints.update(recovered, enabled=True)
    endpoints.replay(recovered, [event_id])
    finish("delivered")
    clock.advance(days=2)
    finish("delivered", endpoint=kept)
    clock.advance(days=2)
    tasks.prune()
    network(RETENTION_DAYS=later_days)
    added = add()
    assert outcome_at(kept, event_id).delivery.state == "delivered"
    reasons = [reason_at(endpoint, event_id)[0] for endpoint in (pruned, recovered, filtered, added)]
    assert reasons == ["past_retention", "past_retention", "payload_removed", "added_later"]
    assert not any(row.is_recoverable or row.is_missed for row in list_outcomes(event_id).rows)


def test_unavailable_payload_leaves_the_other_answers(monkeypatch):
    working, filtered = add(), add(filter=LARGE)
    event_id = publish()
    monkeypatch.setattr(filtering, "read_payloads", lambda *_, **__: {})
    assert reason_at(filtered, event_id) == ("payload_unavailable", False)
    assert outcome_at(working, event_id).delivery


def test_replay_with_a_new_id_counts_for_the_original():
    endpoint, other = add(), add()
    event_id = publish()
    finish("exhausted")
    assert outcome_at(endpoint, event_id).is_missed
    endpoints.replay(endpoint, [event_id], webhook_id="new")
    copy = Event.objects.get(replay_of__isnull=False)
    assert outcome_at(endpoint, event_id).delivery.event == copy
    finish("delivered", event=copy)
    endpoints.replay(endpoint, [event_id], webhook_id="new")
    outcome = outcome_at(endpoint, event_id)
    assert (outcome.delivery.event, outcome.is_missed) == (copy, False)
    assert outcome_at(other, event_id).is_missed
    assert listed(copy.public_id) == [endpoint]


def test_test_event_of_a_pull_endpoint_lists_no_other(network):
    network(PULL_ENDPOINTS=True)
    add(types=["*"])
    endpoint = endpoints.create_pull(["*"], tenant="acme").endpoint
    assert listed(endpoints.test(endpoint).event_id) == [endpoint]


def test_deliveries_that_wait_are_deliveries():
    Tenant.objects.create(id="acme", suspended_at=timezone.now())
    add(debounce={"quiet_seconds": 30, "max_seconds": 300})
    add(batch={"max_events": 10, "max_seconds": 5})
    endpoints.pause(add())
    assert [row.delivery.state for row in list_outcomes(publish()).rows] == ["pending"] * 3


def test_broadcast_has_an_event_for_each_tenant():
    own = {name: add(tenant=name) for name in ("acme", "birch")}
    job_id = broadcast("order.changed", {}).job_id
    inline.fan_out()
    inline.run_jobs()
    inline.fan_out()
    assert {event.tenant_id: listed(event.public_id) for event in Event.objects.all()} == {
        name: [endpoint] for name, endpoint in own.items()
    }
    with pytest.raises(NotFound):
        list_outcomes(job_id)


def test_deleted_endpoint_is_listed_only_with_its_delivery_and_for_operators():
    served, other = add(), add(types=["invoice.*"])
    event_id = publish()
    endpoints.delete(served)
    endpoints.delete(other)
    assert listed(event_id) == [served]
    assert listed(event_id, actor=tenant()) == []


@pytest.mark.parametrize("create", [record, publish])
def test_caller_sees_only_its_own_endpoints(create):
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="umbrella"))
    test, own = add(environment="test"), add()
    partners, platform = add(partner="umbrella"), add(tenant=...)
    add(tenant="birch")
    add(partner="other")
    event_id = create()
    assert listed(event_id) == [own, test, partners, platform]
    assert listed(event_id, actor=partner()) == [own, test, partners]
    assert listed(event_id, actor=tenant()) == listed(event_id, tenant="acme") == [own, test]
    assert listed(event_id, actor=tenant(environment="live")) == [own]
    for other_actor in (tenant("birch"), partner("other"), tenant(environment="test")):
        with pytest.raises(NotFound):
            list_outcomes(event_id, actor=other_actor)
    with pytest.raises(NotFound):
        list_outcomes(event_id, tenant="birch")


def test_change_of_partner():
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="umbrella"))
    configured = add(actor=partner())
    earlier = publish()
    Tenant.objects.update(partner=Partner.objects.create(id="other"))
    assert reason_at(configured, publish()) == ("scope", False)
    assert listed(earlier, actor=partner()) == []
    with pytest.raises(NotFound):
        list_outcomes(earlier, actor=partner("other"))


def test_permissions():
    event_type("order.paid", permission="orders:read")
    add()
    event_id = publish()
    names = {f"webhooks_app.view_{name}" for name in ("event", "endpoint", "delivery")}
    staff = Actor("staff", "1", "platform", permissions={"webhooks:read", *names})
    assert listed(event_id, actor=staff) == listed(
        event_id, actor=tenant(permissions={"webhooks:read", "orders:read"})
    )
    lacking = [replace(staff, permissions=staff.permissions - {name}) for name in names]
    for actor in (tenant(), tenant(permissions={"events:write", "orders:read"}), *lacking):
        with pytest.raises(PermissionDenied):
            list_outcomes(event_id, actor=actor)


def test_conditions_hide_personal_and_redacted_values(network):
    event_type("order.paid", personal=["email"])
    endpoint = add(filter={"data.email": "a@example.com", "data.card": "1111"})
    endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["order.paid:email"])
    event_id = publish(data={"email": "secret@example.com", "card": "secret-card"})
    network(REDACT={"order.*": {"card": "hash"}})
    outcome = outcome_at(endpoint, event_id)
    assert (outcome.reason, outcome.by_current_settings, len(outcome.conditions)) == ("filter", True, 2)
    assert "secret" not in " ".join(outcome.conditions)


def test_pages_have_each_endpoint_once_and_take_the_same_queries():
    def add_endpoints():
        options = ({}, {"tenant": ...}, {"filter": LARGE}, {"enabled": False}, {"channels": ["eu"]})
        return [add(**values) for values in options]

    def count_queries():
        event_id = publish()
        with CaptureQueriesContext(connection) as queries:
            list_outcomes(event_id)
        assert all(query["sql"].startswith("SELECT") for query in queries)
        return len(queries), event_id

    created = add_endpoints()
    list_outcomes(publish())  # The first reading of a numbered event creates the key of the sequence IDs.
    few, _ = count_queries()
    created += add_endpoints() + add_endpoints()
    many, event_id = count_queries()
    assert many == few
    pages = [list_outcomes(event_id, limit=4)]
    while pages[-1].cursor:
        pages.append(list_outcomes(event_id, limit=4, cursor=pages[-1].cursor))
    assert [len(page.rows) for page in pages] == [4, 4, 4, 3]
    assert [row.endpoint for page in pages for row in page.rows] == sorted(
        created, key=lambda endpoint: (endpoint.tenant_id is None, -endpoint.pk)
    )


@pytest.mark.parametrize(
    "options",
    [{"cursor": "x"}, {"cursor": 1}, {"limit": 0}, {"limit": 501}, {"limit": "5"}, {"tenant": None}],
)
def test_invalid_arguments(options):
    with pytest.raises(InvalidRequest):
        list_outcomes(publish(), **options)


@pytest.mark.parametrize("event_id", ["evt_missing", "", "a\x00b", None])
def test_unknown_event(event_id):
    with pytest.raises(NotFound):
        list_outcomes(event_id)
