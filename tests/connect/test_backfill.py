"""A backfill sends a tenant's existing rows to one endpoint, and to nothing else."""

import json
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, OperationalError, connection, transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, together
from tests.support.actions.builders import tenant as tenant_key
from tests.support.actions.jobs import counts, finished, one_batch
from tests.support.connect.model_events import connect, count_queries, update_with_sql
from tests.support.connect.models import Box, Coupon, Gift, Line, Order, Part
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from tests.support.pipeline.receiver import headers_of
from webhooks_app import emit, endpoints, event_type, on_event, suppress_model_events, withdraw_events
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.deliveries.outcomes import list_outcomes
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.actions.jobs import backfill_steps
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.retention.erase import erase
from webhooks_app.db.dialect import postgresql
from webhooks_app.exceptions import ConfigurationError, Conflict, InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import Delivery, Event, Job, OutboxEntry, RateBucket
from webhooks_app.worker import inline

__all__ = ["clock", "receiver", "wait", "wakes"]

pytestmark = pytest.mark.usefixtures("tables")
current_tenant = ContextVar("current_tenant", default=None)


def serialize(row):
    return {"id": str(row.pk), "name": row.name}


def connect_orders(serializer=serialize, **options):
    """An order's total stands for its tenant."""
    connect(serializer, **{"tenant": "total", "backfill": True, **options})


def create_orders(names, tenant=1):
    with suppress_model_events():
        return Order.objects.bulk_create(Order(name=name, total=tenant) for name in names)


def receive(receiver):
    """Do all work, and return the bodies of the new requests."""
    start = len(receiver.requests)
    inline.run_jobs()
    inline.run()
    return [json.loads(request.body) for request in receiver.requests[start:]]


def receive_names(receiver):
    return sorted(body["data"]["name"] for body in receive(receiver))


@pytest.fixture
def endpoint(tables):
    return EndpointFactory(tenant_id="1")


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(backfill_steps, "BATCH_SIZE", 2)
    monkeypatch.setattr(backfill_steps, "MAX_KEPT_KEYS", 3)


def test_only_the_endpoint_gets_its_tenants_rows(endpoint, receiver, small_batches):
    connect_orders(owner=lambda order: order)
    calls = []
    on_event("*")(lambda event: calls.append(event.type))
    others = [EndpointFactory(tenant_id=tenant_id) for tenant_id in ("1", "2", None)]
    first, *_ = create_orders("abcdefg")
    create_orders("x", tenant=2)
    disable(OPERATOR, others[0])
    assert endpoints.count_backfill(endpoint) == {"created": 7}
    job = endpoints.backfill(endpoint)
    bodies = [body for body in receive(receiver) if body["type"] == "created"]
    assert sorted(body["data"]["name"] for body in bodies) == list("abcdefg")
    assert {(body["backfill"], body["sequence"], body["tenant_id"]) for body in bodies} == {(True, None, "1")}
    assert counts(finished(job)) == ("succeeded", 7, 7, 0)
    assert "created" not in calls

    enable(OPERATOR, others[0])
    events = list(Event.objects.filter(type="created"))
    assert {row.endpoint for row in list_outcomes(OPERATOR, events).rows} == {endpoint}
    for other in others:
        assert [row for row in list_missed_events(OPERATOR, other).rows if row.event in events] == []
        endpoints.recover(other, timezone.now() - timedelta(days=1))
        assert endpoints.replay(endpoint, [events[0].public_id], to=other).queued == 0
    receive(receiver)
    assert set(Delivery.objects.filter(event__in=events).values_list("endpoint", flat=True)) == {endpoint.pk}
    first.save()
    assert {(body["sequence"], "backfill" in body) for body in receive(receiver)} == {(1, False)}


@pytest.mark.parametrize("webhook_id", ["same", "new"])
def test_replay_keeps_the_mark_and_the_time(endpoint, receiver, webhook_id):
    connect_orders()
    create_orders("a")
    endpoints.backfill(endpoint)
    (first,) = receive(receiver)
    endpoints.replay(endpoint, [first["id"]], webhook_id=webhook_id)
    (second,) = receive(receiver)
    assert receiver.requests[-1].body.count(b'"backfill":true') == 1
    assert second["occurred_at"] == first["occurred_at"]


@pytest.mark.parametrize(
    ("body_format", "place"),
    [
        ("envelope", "body"),
        ("cloudevents", "body"),
        ("cloudevents-binary", "ce-backfill"),
        ("raw", "webhook-backfill"),
        ("django-webhook", "webhook-backfill"),
    ],
)
def test_each_format_has_the_mark(endpoint, receiver, body_format, place):
    connect_orders()
    endpoints.update(endpoint, format=body_format)
    (order,) = create_orders("a")
    endpoints.backfill(endpoint)
    marks = []
    for _ in range(2):
        (body,) = receive(receiver)
        headers = {name.lower(): value for name, value in headers_of(receiver.requests[-1]).items()}
        marks.append(json.dumps(body.get("backfill")) if place == "body" else headers.get(place, "null"))
        order.save()
    assert marks == ["true", "null"]


@pytest.mark.parametrize("chat", ["slack", "discord", "teams"])
def test_chat_message_has_the_mark(endpoint, receiver, chat):
    connect_orders()
    endpoints.update(endpoint, format=chat)
    create_orders("a")
    endpoints.backfill(endpoint)
    (message,) = receive(receiver)
    assert " · backfill" in json.dumps(message, ensure_ascii=False)


def test_rules_of_a_live_event_apply(endpoint, receiver, configure):
    configure(REDACT={"created": {"card": "drop"}})
    event_type("created", personal=["email"])
    connect_orders(
        lambda order: {"name": order.name, "email": "jo@example.com", "card": "4242"},
        condition=lambda order: order.name != "draft",
        identity=lambda order: "other" if order.name == "foreign" else "jo",
    )
    endpoints.update(endpoint, identity_ids=["jo"], filter={"data.name": {"$ne": "filtered"}})
    create_orders(["draft", "foreign", "filtered", "sent"])
    job = endpoints.backfill(endpoint)
    assert [body["data"] for body in receive(receiver)] == [{"name": "sent"}]
    assert counts(finished(job)) == ("succeeded", 4, 1, 3)
    assert OutboxEntry.objects.count() == 1


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True, "skip_unsubscribed": True}])
def test_model_without_created_is_sent_as_updated(endpoint, receiver, options):
    connect_orders(events={"updated": "updated"}, **options)
    create_orders("a")
    endpoints.backfill(endpoint)
    assert [body["type"] for body in receive(receiver)] == ["updated"]


@pytest.mark.parametrize("path", ["order.total", "order.coupon", "order.coupon_id", "order.coupon.pk"])
def test_path_of_the_tenant_selects_rows_with_any_key(endpoint, receiver, small_batches, path):
    for number, names in ((1, "abcde"), (2, "x")):
        order = Order.objects.create(total=number, coupon=Coupon.objects.create(pk=number))
        Part.objects.bulk_create(Part(order=order, name=name) for name in names)
    connect(serialize, Part, tenant=path, backfill=True)
    endpoints.backfill(endpoint)
    assert receive_names(receiver) == list("abcde")


@pytest.mark.parametrize("tenant_id", ["01", "acme", " 1"])
def test_tenant_with_another_spelling_has_no_rows(tenant_id):
    connect_orders()
    create_orders("a")
    assert endpoints.count_backfill(EndpointFactory(tenant_id=tenant_id)) == {"created": 0}


def test_platform_gets_all_rows_of_the_selected_types(receiver, small_batches):
    create_orders("a")
    create_orders("b", tenant=2)
    Box.objects.bulk_create(Box(code=name, name=name) for name in "vwxyz")
    Gift.objects.create(name="child")
    Coupon.objects.create(name="never")
    connect_orders(include_children=False)
    connect(serialize, Box, events={"created": "box.created"}, backfill=True)
    connect(serialize, Coupon, events={"created": "coupon.created"})
    platform = EndpointFactory(tenant_id=None)
    endpoints.backfill(platform, ["box.*"])
    assert receive_names(receiver) == list("vwxyz")
    endpoints.backfill(platform)
    assert receive_names(receiver) == list("abvwxyz")


@contextmanager
def select_in_scope(tenant_id):
    with current_tenant.set(tenant_id):
        yield Order.objects.filter(total=tenant_id)


@pytest.mark.parametrize("select", [select_in_scope, lambda tenant_id: Order.objects.filter(total=tenant_id)])
def test_tenant_that_comes_from_the_request(endpoint, receiver, select):
    connect_orders(tenant=lambda _: current_tenant.get(), backfill=select)
    create_orders("a")
    create_orders("x", tenant=2)
    endpoints.backfill(endpoint)
    assert [(body["tenant_id"], body["data"]["name"]) for body in receive(receiver)] == [("1", "a")]


@pytest.mark.parametrize("line_count", [1, 2, 3, 4])
def test_function_that_repeats_rows_sends_each_once(endpoint, receiver, small_batches, line_count):
    connect_orders(backfill=lambda tenant_id: Order.objects.filter(total=tenant_id, line__name="x"))
    orders = create_orders("abcdef")
    Line.objects.bulk_create(Line(order=order, name="x") for order in orders * line_count)
    endpoints.backfill(endpoint)
    assert receive_names(receiver) == list("abcdef")


@pytest.mark.parametrize("tenant", [lambda order: order.total, lambda _: "2"])
def test_function_that_selects_too_much_discloses_nothing(endpoint, receiver, caplog, tenant):
    connect_orders(tenant=tenant, backfill=lambda _: Order.objects.all())
    create_orders("x", tenant=2)
    job = endpoints.backfill(endpoint)
    assert receive(receiver) == []
    assert finished(job).failed == 1
    assert "but its tenant is '2'" in caplog.text


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"tenant": lambda order: order.total}, "must be a function"),
        ({"tenant": "tags.name"}, "must be a function"),
        ({"tenant": "name.upper"}, "must be a function"),
        ({"events": {"deleted": "deleted"}}, "needs a"),
        ({"environment": lambda _: "live"}, "cannot tell live rows from test rows"),
        ({"backfill": "yes"}, "must be True, False or a function"),
    ],
)
def test_invalid_arguments(options, message):
    with pytest.raises(ConfigurationError, match=message):
        connect_orders(**options)


@pytest.mark.parametrize(
    ("values", "types", "message"),
    [
        ({"events": ["updated"]}, None, "must first subscribe to one of these types: created"),
        ({"environment": "test"}, None, "no existing data can be sent"),
        ({"tenant_id": None, "partner_id": "p"}, None, "no existing data can be sent"),
        ({"tenant_id": "2"}, None, "there is no existing data"),
        ({}, ["deleted"], "deleted cannot be backfilled"),
        ({}, [], "select at least one"),
        ({}, "created", "must be a list"),
    ],
)
def test_request_that_selects_nothing_says_why(values, types, message):
    connect_orders()
    create_orders("a")
    with pytest.raises(InvalidRequest, match=f"event_types: .*{message}"):
        endpoints.backfill(EndpointFactory(**{"tenant_id": "1", **values}), types)
    assert not Job.objects.exists()


def test_permissions(endpoint):
    connect_orders()
    create_orders("a")
    for function in (endpoints.backfill, endpoints.count_backfill):
        with pytest.raises(NotFound):
            function(endpoint, actor=tenant_key("2"))
        with pytest.raises(PermissionDenied):
            function(endpoint, actor=tenant_key("1", permissions={"webhooks:read"}))
    event_type("created", permission="orders:read")
    for function in (endpoints.backfill, endpoints.count_backfill):
        with pytest.raises(PermissionDenied, match="orders:read"):
            function(endpoint, actor=tenant_key("1"))


def fail_in_python():
    raise KeyError("missing")


def fail_in_sql():
    with connection.cursor() as cursor:
        cursor.execute("SELECT missing")


def hide_failure_in_sql():
    try:
        with transaction.atomic(savepoint=False):
            fail_in_sql()
    except DatabaseError as error:
        raise ValueError from error


def ignore_failure_in_sql():
    with suppress(ValueError):
        hide_failure_in_sql()


@pytest.mark.parametrize(
    "fail", [fail_in_python, fail_in_sql, hide_failure_in_sql, ignore_failure_in_sql, object]
)
def test_row_that_fails_is_counted_and_logged(endpoint, receiver, caplog, fail):
    connect_orders(
        lambda order: {"name": fail() if order.name == "bad" else order.name, "lines": order.lines.count()}
    )
    orders = create_orders(["a", "bad", "b", "bad"])
    job = endpoints.backfill(endpoint)
    assert receive_names(receiver) == ["a", "b"]
    assert (*counts(finished(job)), job.failed) == ("succeeded", 4, 2, 2, 2)
    errors = [record for record in caplog.records if record.levelname == "ERROR"]
    assert ", ".join(record.args[-1] for record in errors) == f"{orders[1].pk}, {orders[3].pk}"
    assert all(record.exc_info for record in errors)


def test_one_backfill_at_a_time_until_it_is_canceled(endpoint, receiver, small_batches):
    connect_orders()
    create_orders("abcde")
    job = one_batch(endpoints.backfill(endpoint))
    with pytest.raises(Conflict, match=job.public_id):
        endpoints.backfill(endpoint)
    job = cancel_job(OPERATOR, job)
    assert (job.state, job.params, job.payload) == ("cancelled", {}, None)
    assert receive_names(receiver) == ["a", "b"]
    endpoints.backfill(endpoint)
    assert receive_names(receiver) == list("abcde")


@pytest.mark.pg
def test_simultaneous_requests_start_one_job(endpoint):
    connect_orders()
    create_orders("a")

    def start():
        with suppress(Conflict):
            endpoints.backfill(endpoint)

    together(*[start] * 4)
    assert Job.objects.count() == 1


def test_job_stops_if_the_endpoint_is_disabled_or_the_quota_is_used(endpoint):
    connect_orders()
    create_orders("a")
    job = endpoints.backfill(endpoint)
    disable(OPERATOR, endpoint)
    assert (finished(job).state, job.error) == ("failed", "webhook_disabled")
    enable(OPERATOR, endpoint)
    job = endpoints.backfill(endpoint, actor=tenant_key("1"))
    RateBucket.objects.update(tokens=-(10**6))
    assert (finished(job).state, job.error, job.done) == ("failed", "storage_quota_exceeded", 0)


@pytest.mark.parametrize("options", [{}, {"ordering": "fifo"}, {"debounce": {"quiet_seconds": 30}}])
def test_job_waits_for_the_receiver(receiver, wait, monkeypatch, options):
    monkeypatch.setattr(backfill_steps, "MAX_UNTRIED", 4)
    monkeypatch.setattr(backfill_steps, "MAX_UNTRIED_IN_ORDER", 4)
    connect_orders(owner=lambda order: order)
    create_orders("abcdefg")
    job = endpoints.backfill(EndpointFactory(tenant_id="1", **options))
    assert counts(finished(job)) == ("running", 7, 4, 0)
    for _ in range(2):
        wait(seconds=2)
        finished(job)
    wait(seconds=2)
    assert (finished(job).state, len(receiver.requests)) == ("succeeded", 7)


def test_new_event_overtakes_the_backfill(receiver):
    connect_orders()
    endpoint = EndpointFactory(tenant_id="1", max_in_flight=1)
    create_orders("abcdefgh")
    finished(endpoints.backfill(endpoint))
    Order.objects.create(name="new", total=1)
    assert receive(receiver)[0]["data"]["name"] == "new"


def read_batch_and_then(job, action):
    """Run a batch, with an action between reading the rows and storing their events."""
    steps = backfill_steps.BackfillSteps
    find_batch = steps.find_batch
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(steps, "find_batch", lambda *arguments: (find_batch(*arguments), action())[0])
        one_batch(job)


@pytest.mark.parametrize("options", [{"ordering": "fifo"}, {"debounce": {"quiet_seconds": 30}}])
def test_row_neither_follows_nor_supersedes_a_newer_event(receiver, wait, options):
    connect_orders(events={"updated": "updated", "deleted": "deleted"}, owner=lambda order: order)
    edited, deleted, _ = create_orders(["old", "doomed", "kept"])

    def write():
        edited.name = "new"
        edited.save()
        deleted.delete()
        inline.run()

    read_batch_and_then(endpoints.backfill(EndpointFactory(tenant_id="1", **options)), write)
    wait(seconds=31)
    bodies = [json.loads(request.body) for request in receiver.requests]
    assert sorted((body["type"], body["data"]["name"]) for body in bodies) == [
        ("deleted", "doomed"),
        ("updated", "kept"),
        ("updated", "new"),
    ]


@pytest.mark.parametrize(
    "criteria",
    [{"identity_id": "jo"}, {"subject": "jo"}, {"channel": "jo"}, {"owners": [["person", "jo"]]}],
    ids=lambda criteria: next(iter(criteria)),
)
def test_erasure_covers_stored_read_and_unread_rows(endpoint, receiver, small_batches, criteria):
    connect_orders(
        identity="name",
        subject="name",
        channels=lambda order: [order.name],
        owner=lambda order: ("person", order.name),
    )
    create_orders(["jo", "a", "jo", "b", "jo", "c"])
    job = one_batch(endpoints.backfill(endpoint))
    read_batch_and_then(job, lambda: erase(OPERATOR, tenant_id="1", **criteria))
    assert receive_names(receiver) == ["a", "b", "c"]
    assert not any(b"jo" in entry.body for entry in OutboxEntry.objects.all())
    assert (finished(job).params, job.payload) == ({}, None)


@pytest.mark.pg
def test_erasure_does_not_wait_for_a_cancellation_that_never_commits(endpoint, monkeypatch):
    monkeypatch.setattr(postgresql, "LOCK_TIMEOUT", "20ms")
    connect_orders()
    create_orders("a")
    job = endpoints.backfill(endpoint)
    with transaction.atomic():
        cancel_job(OPERATOR, job)
        (error,) = together(lambda: erase(OPERATOR, tenant_id="1"))
    assert isinstance(error, OperationalError)


@pytest.mark.django_db(databases=["default", "second"], transaction=True)
def test_function_can_select_rows_of_another_database(endpoint, receiver):
    for alias in ("default", "second"):
        Group.objects.using(alias).create(pk=1, name=alias)
    connect(serialize, Group, tenant=lambda _: "1", backfill=lambda _: Group.objects.using("second"))
    endpoints.backfill(endpoint)
    assert receive_names(receiver) == ["second"]


@pytest.mark.django_db(databases=["default", "second"], transaction=True)
def test_withdrawal_covers_a_delivery_database_without_an_outbox(receiver, configure):
    configure(DATABASE="second", OUTBOX_DATABASES=["default"], EMIT_DATABASE="default")
    connect_orders()
    create_orders("a")
    assert finished(endpoints.backfill(EndpointFactory(tenant_id="1"))).done == 1
    withdraw_events("created", since=timezone.now() - timedelta(hours=1))
    assert receive(receiver) == []


def test_backfill_is_later_than_an_old_event_and_earlier_than_a_new_one(endpoint, receiver, wait):
    connect_orders()
    order = Order.objects.create(name="old", total=1)
    (old,) = receive(receiver)
    update_with_sql(Order, name="repaired")
    wait(minutes=2)
    endpoints.backfill(endpoint)
    (backfilled,) = receive(receiver)
    wait(seconds=-50)  # Another server's clock is behind.
    order.save()
    new = json.loads(OutboxEntry.objects.latest("pk").body)
    assert old["occurred_at"] < backfilled["occurred_at"] < new["occurred_at"]


def test_model_with_its_own_times_only_fills_gaps(endpoint, receiver):
    connect_orders(occurred_at=lambda order: timezone.now() - timedelta(days=5))
    create_orders("a")
    endpoints.backfill(endpoint)
    assert [body["occurred_at"] for body in receive(receiver)] == ["1970-01-01T00:00:00.000Z"]


@pytest.mark.pg
def test_backfill_precedes_the_event_of_a_long_transaction(endpoint, receiver, monkeypatch):
    monkeypatch.setattr("webhooks_app.connect.backfill.CLOCK_MARGIN", timedelta(milliseconds=1))
    connect_orders()
    (order,) = create_orders(["old"])
    job = endpoints.backfill(endpoint)
    with transaction.atomic():
        order.name = "new"
        order.save()
        emit("explicit", {})  # The order's event gets its time now.
        together(lambda: finished(job))
    bodies = sorted(receive(receiver), key=lambda body: body["occurred_at"])
    assert [body["data"]["name"] for body in bodies] == ["old", "new"]


@pytest.mark.pg
def test_row_only_fills_a_gap_while_another_role_writes(endpoint, receiver):
    """PostgreSQL does not tell an ordinary role when that transaction began."""
    connect_orders()
    create_orders("a")
    job = endpoints.backfill(endpoint)
    role = f"reader_{uuid4().hex}"

    def run_as_ordinary_role():
        with connection.cursor() as cursor:
            cursor.execute(f"CREATE ROLE {role} IN ROLE pg_read_all_data, pg_write_all_data; SET ROLE {role}")
            finished(job)
            cursor.execute(f"RESET ROLE; DROP ROLE {role}")

    with transaction.atomic():
        Coupon.objects.create()
        assert together(run_as_ordinary_role) == [None]
    assert [body["occurred_at"] for body in receive(receiver)] == ["1970-01-01T00:00:00.000Z"]


@pytest.mark.pg
def test_row_that_moves_does_not_show_its_next_tenants_data(endpoint, receiver):
    order = Order.objects.create(total=1)
    line = Line.objects.create(order=order, name="own")

    def move():
        with suppress_model_events():
            Order.objects.update(total=2)
            Line.objects.update(name="foreign")

    def serialize_during_move(order):
        together(move)
        return {"name": order.lines.get(pk=line.pk).name}

    connect_orders(serialize_during_move)
    endpoints.backfill(endpoint)
    assert receive_names(receiver) == ["own"]


def test_queries_do_not_grow_with_a_batch(endpoint):
    connect(serialize, Line, tenant="order.total", owner="order", backfill=True)
    (order,) = create_orders("a")
    numbers = []
    for count in (3, 30):
        with suppress_model_events():
            Line.objects.bulk_create(Line(order=order) for _ in range(count))
        job = endpoints.backfill(endpoint)
        numbers.append(count_queries(lambda job=job: finished(job)))
    assert numbers[0] == numbers[1]


@pytest.mark.pg
@pytest.mark.slow
def test_rows_of_other_tenants_are_not_read(endpoint, small_batches):
    """The tenant has many rows, but they follow all others in the order of their keys."""
    connect_orders()
    table = Order._meta.db_table
    count_reads = (
        f"SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = '{table}'"
    )
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(
            f"""
            INSERT INTO {table} (name, total)
            SELECT '', CASE WHEN n > 98000 THEN 1 ELSE 2 + n % 500 END FROM generate_series(1, 100000) n;
            SET CONSTRAINTS ALL IMMEDIATE;
            CREATE INDEX ON {table} (total);
            ANALYZE {table}
            """
        )
        cursor.execute(count_reads)
        (before,) = cursor.fetchone()
        assert one_batch(endpoints.backfill(endpoint)).done == 2
        cursor.execute(count_reads)
        assert cursor.fetchone()[0] - before < 5_000
        transaction.set_rollback(True)
