"""A worker whose master keys do not fit the database takes no work, and starts by itself when they do."""

import signal
import threading
from base64 import b64encode
from contextlib import ExitStack, contextmanager
from unittest.mock import Mock
from uuid import uuid4

import pytest
import redis
from django.core import mail
from django.core.mail.backends.locmem import EmailBackend
from django.db import OperationalError, connection, transaction
from django.db.models import Value
from django.db.models.functions import Concat, Left
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from scripts.servers.processes import wait_until
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.actions.fixtures import network
from tests.support.brokers.fake_kms import Kms
from tests.support.brokers.reading import STRUCTURED, event
from tests.support.commands import run
from tests.support.pipeline.factories import EndpointFactory, SecretFactory, emit_for
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import endpoints, tasks
from webhooks_app.actions import isolate
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.db import pruning_state
from webhooks_app.destinations.encryption import encrypt_credential
from webhooks_app.inbound import webhook_handler
from webhooks_app.models import (
    Alert,
    DeferredEmail,
    Delivery,
    InboundEvent,
    Job,
    OutboxEntry,
    PipelineLock,
    TopicSubscription,
)
from webhooks_app.notifications import thread as notifications
from webhooks_app.ops import heartbeat
from webhooks_app.ops.doctor.environment import check_master_keys
from webhooks_app.pipeline import master_keys
from webhooks_app.pipeline.master_keys import has_wrong_master_keys
from webhooks_app.topics import reading
from webhooks_app.topics.claims import claim_subscription
from webhooks_app.topics.subscriptions import create_subscription, delete_subscription
from webhooks_app.worker import inline, loop, pruning, standalone

__all__ = ["network"]

pytestmark = pytest.mark.django_db(transaction=True)

PRODUCTION = b64encode(b"p" * 32).decode()
OTHER = b64encode(b"o" * 32).decode()
OPERATORS = ["ops@example.com"]
OWNER = ["it@acme.example"]


def get_owner_emails(endpoint):
    return OWNER


@pytest.fixture(autouse=True)
def _production(network, configure, receiver, monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    configure(
        MASTER_KEYS=[PRODUCTION],
        QUEUE="poll",
        ALERT_EMAILS=OPERATORS,
        OWNER_EMAILS=f"{__name__}.get_owner_emails",
        INBOUND_SECRETS={"github": "a secret"},
        TOPIC_SOURCES=["redis"],
        UNPROVEN_RATE_LIMIT=None,
    )


@pytest.fixture
def handled():
    calls = []
    webhook_handler("github", "push")(lambda webhook: calls.append(webhook.id))
    return calls


@pytest.fixture
def monitor(configure, monkeypatch):
    configure(HEARTBEAT_SECRET_URL="https://monitor.example.com/ping")
    monkeypatch.setattr(heartbeat, "find_outages", list)
    monkeypatch.setattr(heartbeat, "call_operator_url", Mock())
    return heartbeat.call_operator_url


def add_inbound_event():
    InboundEvent.objects.create(
        provider="github", event_id=uuid4().hex, type="push", body=b"{}", next_at=timezone.now()
    )


def add_topic(password=None):
    public_id = f"sub_{uuid4().hex[:20]}"
    login = password and {"login": {"sealed": encrypt_credential(public_id, "password", password)}}
    times = dict.fromkeys(("next_at", "created_at", "updated_at"), timezone.now())
    return TopicSubscription.objects.create(
        public_id=public_id, url="redis://127.0.0.1/orders", owner="node", authentication=login, **times
    )


def add_pending_work():
    """Add an event, a job, an owner email and an inbound event, and return the event's endpoint."""
    endpoint = EndpointFactory(tenant_id="acme")
    emit_for(endpoint)
    bulk_retry(OPERATOR)
    now = timezone.now()
    DeferredEmail.objects.create(
        endpoint_id=endpoint.pk, recipients=OWNER, content={"subject": "Failing"}, created_at=now, due_at=now
    )
    add_inbound_event()
    return endpoint


def read_work():
    """Return the rows that change when a worker takes work, a lock or a turn."""
    models = (OutboxEntry, Delivery, Job, DeferredEmail, InboundEvent, TopicSubscription, Alert)
    locks = PipelineLock.objects.exclude(name__startswith="wrong_keys:").exclude(name__startswith="prun")
    rows = [*(model.objects.all() for model in models), locks]
    return [list(queryset.order_by("pk").values()) for queryset in rows]


def list_recipients():
    return [message.to for message in mail.outbox]


def assert_works(receiver, handled, endpoint=None):
    requests = len(receiver.requests)
    calls = len(handled)
    add_inbound_event()
    if endpoint is not None:
        emit_for(endpoint)
    inline.run()
    inline.run_jobs()
    assert len(handled) > calls
    assert (len(receiver.requests) > requests) == (endpoint is not None)


@pytest.fixture
def running_worker(monkeypatch):
    """Return a context manager that runs the threads of `webhooks_run` with short intervals."""
    monkeypatch.setattr(notifications, "FIRST_RUN_DELAY_SECONDS", 0)
    monkeypatch.setattr(notifications, "INTERVAL_SECONDS", 0.2)
    monkeypatch.setattr(loop, "SWEEP_INTERVAL_SECONDS", 0.2)
    monkeypatch.setattr("gc.freeze", lambda: None)

    @contextmanager
    def run_worker():
        stop = threading.Event()
        services = notifications.list_notification_services(is_enabled=True)
        thread = threading.Thread(
            target=standalone.run, args=[stop], kwargs={"interval": 0.05, "extra_services": services}
        )
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join(TIMEOUT_SECONDS)

    return run_worker


@pytest.mark.long
@pytest.mark.parametrize("remedy", ["restore the key", "isolate"])
def test_worker_of_a_copy_leaves_production_alone(
    remedy, redis_url, configure, running_worker, receiver, handled, monitor, caplog
):
    name = f"orders-{uuid4().hex}"
    with redis.Redis.from_url(redis_url) as client:
        client.xadd(name, {"content-type": STRUCTURED, "data": event(1)})
        configure(DEV_RECEIVERS=True)
        port = client.connection_pool.connection_kwargs["port"]
        create_subscription(OPERATOR, url=f"redis://localhost:{port}/{name}", start="earliest")
        add_pending_work()
        before = read_work()
        configure(MASTER_KEYS=[OTHER])
        with running_worker():
            wait_for(lambda: OPERATORS in list_recipients() or handled)
            wait_until(lambda: read_work() != before, seconds=2.5, every=0.2)
            assert (client.xinfo_groups(name), handled, list_recipients()) == ([], [], [OPERATORS])
            assert read_work() == before
            assert not monitor.called
            assert "takes no work" in caplog.text
            if remedy == "isolate":
                assert run("webhooks_isolate_copy", "--confirm", isolate.get_database_name()).code == 0
                emit_for(EndpointFactory(tenant_id="staging"))
                add_inbound_event()
            else:
                configure(MASTER_KEYS=[OTHER, PRODUCTION])
                wait_for(lambda: OWNER in list_recipients() and TopicSubscription.objects.get().events)
            wait_for(lambda: handled and monitor.called and Delivery.objects.filter(state="delivered"))
        assert Delivery.objects.get(state="delivered").attempts == 1
        assert len(handled) == len(receiver.requests) == 1
        assert bool(client.xinfo_groups(name)) == (OWNER in list_recipients()) == (remedy != "isolate")
        client.delete(name)


@pytest.mark.parametrize("has_new_endpoint", [False, True])
def test_copy_takes_no_work(has_new_endpoint, configure, receiver, handled, monitor, monkeypatch):
    add_pending_work()
    subscription = add_topic()
    configure(MASTER_KEYS=[OTHER])
    if has_new_endpoint:
        EndpointFactory(tenant_id="staging")
    before = read_work()

    inline.run()
    inline.run_jobs()
    tasks.alert()
    tasks.prune()
    assert claim_subscription("default") is None
    for command in (["webhooks_run", "--once"], ["webhooks_run", "--check"], ["webhooks_prune"]):
        assert "takes no work" in run(*command).fault

    assert read_work() == before
    assert not PipelineLock.objects.filter(name__startswith="prun").exists()
    assert (receiver.requests, handled, monitor.called, list_recipients()) == ([], [], False, [OPERATORS])
    assert "takes no work" in next(check_master_keys()).message
    monkeypatch.setattr(reading, "get_source", Mock())
    delete_subscription(OPERATOR, subscription)
    assert not reading.get_source.called


def test_requested_pruning_waits_for_the_right_keys(configure):
    EndpointFactory(tenant_id="acme")
    configure(MASTER_KEYS=[OTHER])
    thread = pruning.PruningThread()
    try:
        thread.request_run(None)
        wait_for(lambda: pruning_state.load_state().pending_since)
        assert not wait_until(lambda: not pruning_state.load_state().pending_since, seconds=0.5)
        configure(MASTER_KEYS=[PRODUCTION])
        thread.wake()
        wait_for(lambda: not pruning_state.load_state().pending_since)
    finally:
        thread.stop()
        assert thread.join(TIMEOUT_SECONDS)


def test_alert_repeats_hourly_and_leaves_the_other_alerts_alone(configure, clock, monkeypatch):
    EndpointFactory(tenant_id="acme")
    Alert.objects.create(place="mail", cause="check_jobs jobs", since=timezone.now(), told_at=timezone.now())
    before = read_work()
    configure(MASTER_KEYS=[OTHER])
    with monkeypatch.context() as patch:
        patch.setattr(EmailBackend, "send_messages", Mock(side_effect=OSError))
        notifications.send_notifications()
    for minutes, count in [(1, 0), (5, 1), (50, 1), (11, 2), (-600, 3)]:
        clock.advance(minutes=minutes)
        notifications.send_notifications()
        assert len(mail.outbox) == count
    assert "takes no work" in mail.outbox[0].subject
    assert isolate.get_database_name() in mail.outbox[0].body
    assert read_work() == before


@pytest.mark.slow
def test_no_work_is_taken_while_the_check_fails(running_worker, receiver, handled, monitor, monkeypatch):
    add_pending_work()
    before = read_work()
    fail = Mock(side_effect=OperationalError)
    with monkeypatch.context() as patch:
        patch.setattr(master_keys, "are_keys_wrong", fail)
        with running_worker():
            wait_for(lambda: fail.call_count >= 6)
            assert read_work() == before
            assert not monitor.called
            patch.undo()
            wait_for(lambda: receiver.requests and handled)


@pytest.mark.pg
@pytest.mark.slow
def test_no_work_is_taken_while_the_check_waits(running_worker, receiver, handled):
    add_pending_work()
    before = read_work()
    with ExitStack() as stack:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("LOCK TABLE webhooks_app_endpointsecret")
            stack.enter_context(running_worker())
            assert not wait_until(lambda: read_work() != before, seconds=1, every=0.2)
        wait_for(lambda: receiver.requests and handled)


def resolve_secret(reference):
    raise ConnectionError


@pytest.mark.parametrize("options", [{"signing": ["rfc9421-es256"]}, {"secret": "${vault://key}"}])
def test_outage_of_a_key_service_or_secret_store_stops_no_other_work(
    options, configure, receiver, handled, monkeypatch
):
    configure(KEY_SERVICE=f"{__name__}.Kms", SECRET_RESOLVER=f"{__name__}.resolve_secret")
    make_endpoint(tenant_id="acme", **options)
    monkeypatch.setattr(Kms, "is_down", True)
    assert_works(receiver, handled)
    configure(MASTER_KEYS=[OTHER])
    assert has_wrong_master_keys()


@pytest.mark.parametrize("has_topic", [False, True])
def test_installation_without_secrets_works(has_topic, configure, receiver, handled):
    if has_topic:
        add_topic()
    configure(MASTER_KEYS=[OTHER])
    assert_works(receiver, handled)
    assert (claim_subscription("default") is not None) == has_topic


def test_passwords_of_topics_decide_if_there_is_no_endpoint(configure):
    add_topic("hunter2")
    assert not has_wrong_master_keys()
    configure(MASTER_KEYS=[OTHER])
    assert has_wrong_master_keys()
    assert next(check_master_keys()).level == "failed"


def test_each_step_of_a_rotation_works_beside_the_previous_one(configure, receiver, handled):
    first = EndpointFactory(tenant_id="acme")
    steps = [[PRODUCTION], [PRODUCTION, OTHER], [OTHER, PRODUCTION], [OTHER]]

    def run_both(step):
        for keys in steps[step - 1 : step + 1]:
            configure(MASTER_KEYS=keys)
            assert_works(receiver, handled, EndpointFactory())
            assert_works(receiver, handled, first)

    run_both(1)
    run_both(2)
    while run("webhooks_reseal", "--limit", "2").code:
        assert_works(receiver, handled, first)
    run_both(3)


@pytest.mark.parametrize("sealed", [Value(""), Value("damaged"), Concat(Left("sealed", 39), Value("A" * 40))])
@pytest.mark.parametrize(("count", "index"), [(1, 0), (2, 0), (2, 1)])
def test_damaged_secret_stops_only_its_endpoint(count, index, sealed, receiver, handled):
    rows = [EndpointFactory() for _ in range(count)]
    rows.pop(index).secrets.update(sealed=sealed)
    assert_works(receiver, handled, *rows)
    assert run("webhooks_run", "--check").code == 0
    assert next(check_master_keys()).level == "failed"


def test_process_with_another_key_cannot_stop_production(configure, receiver, handled, monkeypatch):
    monkeypatch.setattr(master_keys, "MAX_SAMPLED_ROWS", 2)
    endpoint = EndpointFactory(tenant_id="acme")
    configure(MASTER_KEYS=[OTHER])
    EndpointFactory.create_batch(3)
    configure(MASTER_KEYS=[PRODUCTION])
    assert_works(receiver, handled, endpoint)


def test_development_keys_work(settings, configure, receiver, handled):
    settings.DEBUG = True
    configure(MASTER_KEYS=[])
    endpoint = EndpointFactory(tenant_id="acme")
    assert_works(receiver, handled, endpoint)
    configure(MASTER_KEYS=[OTHER])
    assert_works(receiver, handled, endpoint)
    settings.SECRET_KEY_FALLBACKS = [settings.SECRET_KEY]
    settings.SECRET_KEY = "another key"
    assert_works(receiver, handled, endpoint)
    settings.DEBUG = False
    assert has_wrong_master_keys()


@pytest.mark.parametrize("index", [0, 2, 4])
def test_first_rotation_after_a_lost_key_starts_the_work(index, configure, receiver, handled):
    rows = [EndpointFactory() for _ in range(5)]
    configure(MASTER_KEYS=[OTHER])
    endpoints.rotate(rows[index], overlap_hours=24)
    assert has_wrong_master_keys()
    endpoints.rotate(rows[index], overlap_hours=0)
    assert_works(receiver, handled, rows[index])
    assert "takes no work" not in next(check_master_keys()).message


@pytest.mark.parametrize(("copied", "added", "is_wrong"), [(1, 1, True), (3, 3, True), (1, 2, False)])
def test_new_endpoints_must_outnumber_the_unreadable_ones(copied, added, is_wrong, configure):
    EndpointFactory.create_batch(copied)
    configure(MASTER_KEYS=[OTHER])
    for endpoint in EndpointFactory.create_batch(added):
        SecretFactory(endpoint=endpoint, version=2)
    assert has_wrong_master_keys() == is_wrong


def test_healthy_check_reads_one_row():
    EndpointFactory.create_batch(3)
    with CaptureQueriesContext(connection) as queries:
        assert not has_wrong_master_keys()
    [query] = queries
    assert query["sql"].endswith("LIMIT 1")
