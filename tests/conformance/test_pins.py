"""An operator pins endpoints to a chosen version of an event type."""

import json
import re
from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command

from tests.conformance.driving import let_due
from tests.support.actions.builders import OPERATOR
from tests.support.commands import confirm, run
from tests.support.net.servers import reply
from tests.support.pipeline.driving import tick
from tests.support.pipeline.pulling import make_api
from tests.support.schemas import STRING, record
from webhooks_app import Actor, endpoints, event_type, event_types
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints import pins
from webhooks_app.exceptions import InvalidRequest, PermissionDenied
from webhooks_app.models import AuditEntry
from webhooks_app.ops.doctor import versions
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
PIN_ALL = ("webhooks_pin", "--all", "--type", "order.paid", "--to", "1")


def convert(name, data, source, target):
    return {**data, "shape": target.schema}


@pytest.fixture(autouse=True)
def deploy(product, monkeypatch):
    """Return a function that registers versions of order.paid and order.sent."""

    def register(paid=1, sent=1, **settings):
        monkeypatch.setattr(event_types, "_types", {})
        event_type("order.paid", version=paid, schema={"type": "object"})
        event_type("order.sent", version=sent, personal=["email"])
        product(**{"PAYLOAD_CONVERTER": f"{__name__}.convert", **settings})

    register(PAYLOAD_CONVERTER=None)
    return register


@pytest.fixture
def create(consumer):
    def create_endpoint(events=("order.*",), tenant="acme", **options):
        return endpoints.create(consumer.url, events, tenant, **options).endpoint

    return create_endpoint


def read_shapes(consumer):
    return [json.loads(request.body)["data"]["shape"] for request in consumer.requests]


def read_pin(endpoint):
    pinned = endpoints.get(endpoint).pinned_versions
    return pinned and (pinned.get("order.paid").schema, pinned.get("order.sent").schema)


@pytest.mark.parametrize("is_deployed_first", [False, True])
@pytest.mark.parametrize("target", ["--all", "one"])
def test_endpoint_keeps_the_old_version(deploy, create, consumer, emit, is_deployed_first, target):
    endpoint = create()
    if is_deployed_first:
        deploy(paid=2)
    preview = run("webhooks_pin", endpoint.public_id if target == "one" else target, *PIN_ALL[2:])
    assert endpoint.public_id in preview.out
    assert ("PAYLOAD_CONVERTER" in preview.out) is not is_deployed_first
    assert read_pin(endpoint) is None
    assert [confirm(preview).code for _ in range(2)] == [0, 0]
    deploy(paid=2)
    emit({"shape": 2})
    assert read_shapes(consumer) == [1]
    entry = AuditEntry.objects.get(action="webhook.updated")
    assert (entry.actor_id, entry.target_id, entry.tenant_id) == ("webhooks_pin", endpoint.public_id, "acme")
    assert (entry.details["event_type"], entry.details["version"]) == ("order.paid", 1)


def test_pin_keeps_everything_else(deploy, create, consumer, emit):
    endpoint = create()
    other = create(tenant="globex")
    endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["order.sent:email"], method="PUT")
    deploy(paid=3, sent=2)
    endpoints.pin(endpoint, "order.paid", 2)
    deploy(paid=3, sent=3, API_VERSION="2027-01-01")
    endpoint = endpoints.pin(endpoint, "order.paid", 1)
    emit({"shape": 3, "email": "a@example.com"}, type="order.sent")
    body = json.loads(consumer.requests[0].body)
    assert (body["api_version"], body["data"]) == ("2026-10-01", {"shape": 2, "email": "a@example.com"})
    assert (read_pin(endpoint), read_pin(other)) == ((1, 2), None)


@pytest.mark.parametrize("is_edited", [False, True])
def test_rejected_delivery_is_retried_in_the_earlier_version(
    deploy, create, consumer, emit, clock, is_edited
):
    endpoint = create()
    deploy(paid=2)
    consumer.answer(reply("500 Oops"))
    emit({"shape": 2})
    if is_edited:
        clock.advance(seconds=1)
        endpoints.update(endpoint, format="raw")
    clock.advance(seconds=1)
    assert endpoints.pin(endpoint, "order.paid", 1).format == ("raw" if is_edited else "envelope")
    let_due(clock)
    assert read_shapes(consumer) == [2, 1]


def test_failed_delivery_is_recovered_in_the_earlier_version(deploy, create, consumer, emit, clock):
    endpoint = create()
    deploy(paid=2)
    consumer.answer(reply("400 Bad Request", b"", "webhook-delivery: abort-message"))
    emit({"shape": 2})
    clock.advance(seconds=1)
    endpoints.pin_subscribers("order.paid", 1)
    endpoints.recover(endpoint, endpoint.created_at - timedelta(hours=1))
    inline.run_jobs()
    tick()
    assert read_shapes(consumer) == [2, 1]


def test_endpoint_moves_forward_for_new_events(deploy, create, consumer, emit, clock):
    endpoint = create(api_version="latest")
    deploy(paid=3)
    consumer.answer(reply("500 Oops"))
    emit({"shape": 3})
    clock.advance(seconds=1)
    endpoints.pin(endpoint, "order.paid", 2)
    let_due(clock)
    emit({"shape": 3})
    endpoints.update(endpoint, api_version=None)
    clock.advance(seconds=1)
    emit({"shape": 3})
    assert read_shapes(consumer) == [1, 1, 2, 3]


def test_all_subscribers_are_pinned_unless_they_have_a_pin(deploy, create):
    oldest = create(api_version="latest")
    deploy(paid=2)
    unchanged = create(payload_mode="snapshot", fields=["shape"])
    subscribers = [create(["*"]), create(["order.paid"], "globex"), create(enabled=False, environment="test")]
    unrelated = create(["order.sent"])
    endpoints.delete(create())
    deploy(paid=3)
    newest = create(api_version="latest")
    expected = [subscribers, [unchanged], [oldest, newest]]
    for dry_run in (True, False):
        result = endpoints.pin_subscribers("order.paid", 2, dry_run=dry_run)
        assert list(result) == [[endpoint.public_id for endpoint in group] for group in expected]
    assert {read_pin(endpoint) for endpoint in subscribers} == {(2, 1)}
    assert [read_pin(endpoint) for endpoint in (oldest, newest, unrelated)] == [(1, 1), (3, 1), None]


def test_two_types_are_pinned_after_one_deployment(deploy, create):
    plain, edited, upgraded, moved = (create() for _ in range(4))
    deploy(paid=2, sent=2)
    endpoints.pin_subscribers("order.paid", 1)
    endpoints.update(edited, format="raw", api_version="2026-10-01")
    endpoints.update(upgraded, api_version="latest")
    endpoints.pin(moved, "order.paid", 2)
    endpoints.pin_subscribers("order.sent", 1)
    assert endpoints.pin_subscribers("order.paid", 1).pinned == []
    assert [read_pin(endpoint) for endpoint in (plain, edited, upgraded, moved)] == [
        (1, 1),
        (1, 1),
        (2, 2),
        (2, 2),
    ]


def test_interrupted_run_is_completed_by_the_next(create, monkeypatch):
    first, second = (create() for _ in range(2))
    record = pins.audit.record

    def fail_for_the_second(actor, action, target, **options):
        if target == second:
            raise KeyboardInterrupt
        record(actor, action, target, **options)

    with monkeypatch.context() as patch:
        patch.setattr(pins.audit, "record", fail_for_the_second)
        with pytest.raises(KeyboardInterrupt):
            run(*PIN_ALL, "--yes")
    assert endpoints.pin_subscribers("order.paid", 1) == ([second.public_id], [first.public_id], [])


def test_command_names_the_unknown_type(deploy):
    deploy(paid=2)
    result = run("webhooks_pin", "--all", "--type", "order.paid", "--type", "typo", "--to", "1")
    assert "--type 'typo' is not a registered event type" in result.fault


@pytest.mark.parametrize(
    ("name", "version", "expected"),
    [
        *((name, 1, "not a registered event type") for name in ("order.*", "order.payed", None)),
        *(("order.paid", version, "from 1 to 2") for version in (0, 3, "1", True, None)),
        ("order.paid", 1, "without PAYLOAD_CONVERTER"),
    ],
)
def test_invalid_pin_is_rejected(deploy, create, name, version, expected):
    deploy(paid=2, PAYLOAD_CONVERTER=None)
    with pytest.raises(InvalidRequest, match=expected):
        endpoints.pin(create(), name, version)
    with pytest.raises(InvalidRequest, match=expected):
        endpoints.pin_subscribers(name, version)


def test_command_names_the_invalid_argument():
    assert run(*PIN_ALL[:-1], "2").fault.startswith("--to must be")
    assert "no such endpoint" in run("webhooks_pin", "", *PIN_ALL[2:], "--yes").fault


def test_only_an_operator_can_pin(create):
    actor = Actor("user", "1", "tenant", "acme", permissions={"webhooks:manage"})
    with pytest.raises(PermissionDenied):
        endpoints.pin(create(), "order.paid", 1, actor=actor)
    with pytest.raises(PermissionDenied):
        endpoints.pin_subscribers("order.paid", 1, actor=actor)


@pytest.mark.parametrize("name", ["order.paid", "order.sent"])
@pytest.mark.parametrize("remedy", ["accept", "pin", "unsubscribe"])
def test_doctor_counts_subscribers_until_they_accept_the_new_version(
    deploy, create, consumer, emit, name, remedy
):
    def diagnose():
        return [finding.message for finding in versions.check_unpinned_subscribers()]

    endpoint = create()
    create(tenant="idle")
    emit(type=name)
    assert diagnose() == []
    deploy(paid=2, sent=2)
    expected = [
        f"unpinned endpoints that have accepted version 1 of {name}, but not yet version 2: 1, "
        f"including {endpoint.public_id}"
    ]
    assert diagnose() == expected
    consumer.answer(reply("422 Unknown field"))
    emit(type=name)
    assert diagnose() == expected
    if remedy == "accept":
        emit(type=name)
    elif remedy == "pin":
        endpoints.pin_subscribers(name, 1)
    else:
        endpoints.update(endpoint, event_types=["ping"])
    assert diagnose() == []


def test_doctor_advice_spares_subscribers_of_the_new_version(deploy, create, emit):
    endpoint = create()
    emit()
    deploy(paid=2)
    newcomer = create(tenant="globex")
    emit(tenant="globex")
    [finding] = versions.check_unpinned_subscribers()
    [command] = re.findall(r"webhooks_pin .+? --to 1", finding.fix)
    assert run(*command.replace("WHK", endpoint.public_id).split(), "--yes").code == 0
    assert (read_pin(endpoint), read_pin(newcomer)) == ((1, 1), None)


def read_versions(endpoint):
    """Return the versions of order.paid and order.sent that the REST API shows."""
    shown = make_api().get(f"/webhooks/{endpoint.public_id}").json()["event_versions"]
    return shown.get("order.paid", 1), shown.get("order.sent", 1)


@pytest.mark.parametrize("target", ["--all", "one"])
@pytest.mark.parametrize(
    "edit", [{"description": "New"}, {"method": "PUT", "source": "/a", "api_version": None}]
)
def test_one_type_is_pinned_alone(deploy, create, consumer, emit, target, edit):
    endpoint = create()
    confirm(run("webhooks_pin", endpoint.public_id if target == "one" else target, *PIN_ALL[2:], "--only"))
    deploy(paid=2, sent=2, API_VERSION="2027-01-01")
    assert endpoints.update(endpoint, **edit).api_version is None
    emit({"shape": 2})
    emit({"shape": 2}, type="order.sent")
    assert tuple(read_shapes(consumer)) == read_versions(endpoint) == (1, 2)
    assert {json.loads(request.body)["api_version"] for request in consumer.requests} == {"2027-01-01"}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda endpoint: None, (1, 3)),
        (lambda endpoint: endpoints.pin(endpoint, "order.paid", 2, only=True), (2, 3)),
        (lambda endpoint: endpoints.pin(endpoint, "order.paid", 1), (1, 2)),
        (lambda endpoint: endpoints.pin_subscribers("order.paid", 1), (1, 2)),
        (lambda endpoint: endpoints.pin_subscribers("order.sent", 1), (1, 1)),
        (lambda endpoint: endpoints.pin_subscribers("order.sent", 1, only=True), (1, 1)),
        (lambda endpoint: endpoints.update(endpoint, api_version="latest"), (2, 2)),
        (lambda endpoint: endpoints.update(endpoint, payload_mode="snapshot", fields=["shape"]), (1, 2)),
    ],
)
def test_pin_of_one_type_is_changed(deploy, create, change, expected):
    endpoint = endpoints.pin(create(), "order.paid", 1, only=True)
    deploy(paid=2, sent=2)
    change(endpoint)
    deploy(paid=3, sent=3)
    assert read_versions(endpoint) == expected


def test_only_keeps_other_pins(deploy, create):
    complete = create(api_version="latest")
    deploy(paid=2, sent=2)
    individual = endpoints.pin(create(), "order.paid", 2, only=True)
    endpoints.pin(complete, "order.paid", 2, only=True)
    endpoints.pin_subscribers("order.sent", 1, only=True)
    assert endpoints.pin_subscribers("order.paid", 1, only=True).pinned == []
    assert read_versions(complete) == read_versions(individual) == (2, 1)
    assert endpoints.get(complete).api_version == "2026-10-01"


def test_doctor_still_reports_the_other_type(deploy, create, emit):
    create()
    emit(type="order.sent")
    deploy(paid=2, sent=2)
    endpoints.pin_subscribers("order.paid", 1, only=True)
    [finding] = versions.check_unpinned_subscribers()
    assert "order.sent" in finding.message


@pytest.mark.parametrize("only", [False, True])
def test_subscribing_at_an_earlier_version_gives_a_warning(deploy, create, only):
    endpoint = endpoints.pin(create(["order.paid"]), "order.paid", 1, only=only)
    deploy(sent=2)
    response = make_api().patch(f"/webhooks/{endpoint.public_id}", {"events": ["order.*"]})
    warning = 'This endpoint receives version 1 of "order.sent", but the catalog shows version 2.'
    assert response.json()["warnings"] == ([] if only else [warning])


def test_type_can_be_repeated(deploy, create):
    paid, sent = (create([name]) for name in ("order.paid", "order.sent"))
    deploy(paid=2, sent=2)
    assert "not a registered" in run(*PIN_ALL, "--type", "order.snet", "--yes").fault
    assert "once for each version" in run(*PIN_ALL, "--type", "order.sent", "--to", "2", "--yes").fault
    assert read_pin(paid) is None
    confirm(run(*PIN_ALL, "--type", "order.sent"))
    assert (read_pin(paid), read_pin(sent)) == ((1, 2), (2, 1))
    call_command("webhooks_pin", paid.public_id, type="order.paid", to=2, yes=True, stdout=StringIO())
    assert read_pin(paid) == (2, 2)


def test_old_version_is_ended(deploy, create, consumer, emit, clock):
    old = [create(api_version="latest"), create(["order.sent"], api_version="latest")]
    old.append(endpoints.pin(create(tenant="globex"), "order.paid", 1, only=True))
    deploy(paid=3, sent=2)
    newest = create(tenant="globex", api_version="latest")
    unpinned = create(tenant="globex")
    consumer.answer(reply("500 Oops"))
    emit({"shape": 3})
    clock.advance(seconds=1)
    [finding] = versions.check_ended_versions()
    assert "version 1 of order.paid, which is not registered: 2," in finding.message
    preview = run(*PIN_ALL[:-1], "2", "--upgrade")
    assert re.findall(r"whk_\w+", preview.out) == [endpoint.public_id for endpoint in old]
    assert read_pin(old[0]) == (1, 1)
    confirm(preview)
    assert [read_pin(endpoint) for endpoint in (*old[:2], newest, unpinned)] == [(2, 1), (2, 1), (3, 2), None]
    assert endpoints.get(old[2]).api_version is None
    let_due(clock)
    emit({"shape": 3})
    assert read_shapes(consumer) == [1, 1, 2]
    run(*PIN_ALL[:-1], "3", "--upgrade", "--yes")
    assert list(versions.check_ended_versions()) == []
    assert "requires --all" in run("webhooks_pin", newest.public_id, *PIN_ALL[2:], "--upgrade").fault


def test_upgrade_warns_about_settings_that_name_an_old_field(deploy, create):
    deploy()
    filtered = create(api_version="latest", filter={"$not": {"data._previous.total": "1"}})
    create(api_version="latest", filter={"$or": [{"data.total": "1"}, {"data.amount": "1"}]})
    snapshot = create(payload_mode="snapshot", fields=["id", "total"])
    create(["order.paid"], payload_mode="snapshot", fields=["id"], filter={"data.id": "1"})
    event_types._types.clear()
    previous = {1: record(id=STRING, total=STRING)}
    event_type("order.paid", version=2, schema=record(id=STRING, amount=STRING), previous_schemas=previous)
    event_type("order.sent", schema=previous[1])
    output = run(*PIN_ALL[:-1], "2", "--upgrade").out
    assert re.findall(r"Warning for (\w+): .*total", output) == [filtered.public_id, snapshot.public_id]
    assert output.count("Warning") == 2


def test_version_without_a_schema_has_no_url(deploy, create, consumer, emit):
    create(format="cloudevents", api_version="latest")
    deploy(paid=2, SITE_URL="https://www.example.com")
    emit()
    assert "dataschema" not in json.loads(consumer.requests[0].body)


@pytest.mark.parametrize("only", [False, True])
def test_missing_example_is_not_converted(deploy, create, consumer, only):
    endpoint = endpoints.pin(create(), "order.paid", 1, only=only)
    deploy(paid=2, API_VERSION="2027-01-01")
    send_test(OPERATOR, endpoint, event_type="order.paid")
    body = json.loads(consumer.requests[0].body)
    assert (body["data"], body["api_version"]) == ({}, "2027-01-01" if only else "2026-10-01")
