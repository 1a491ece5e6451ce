"""The commands on the page about incidents, checked against the receivers' log and the sent emails."""

import json
import shlex
from base64 import b64encode
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from unittest.mock import patch

import pytest
from django.core import mail
from django.db import connections, transaction
from django.utils import timezone
from standardwebhooks import Webhook

from tests.support.actions.builders import OPERATOR
from tests.support.commands import confirm, run
from tests.support.interruptions import ignore_interruptions
from tests.support.manual import read_examples
from tests.support.net.names import CODES, name_server
from tests.support.net.servers import Authority, Server, answers, black_holes
from tests.support.net.servers import reply as http_reply
from tests.support.pipeline.receiver import headers_of, reply
from webhooks_app import emit, endpoints
from webhooks_app.actions import isolate
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.exceptions import Conflict, NotFound
from webhooks_app.models import AuditEntry, Delivery, Endpoint, OutboxEntry
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.ops import heartbeat
from webhooks_app.ops.doctor.environment import check_master_keys
from webhooks_app.worker import inline
from webhooks_app.worker.sweep import run_sweep

__all__ = ["ignore_interruptions"]

OUTBOXES = ["default", "second"]
pytestmark = pytest.mark.django_db(transaction=True, databases=OUTBOXES)

OTHER_KEY = b64encode(b"the master key of another place.").decode()
SINCE = "2026-11-01T08:00Z"
UNTIL = "2026-11-01T09:00Z"


def get_owner_emails(endpoint):
    return [f"{endpoint.tenant_id}@example.com"]


@pytest.fixture(autouse=True)
def _configure(settings, _reset_project, wait):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "OUTBOX_DATABASES": OUTBOXES,
        "OWNER_EMAILS": f"{__name__}.get_owner_emails",
        "UNPROVEN_RATE_LIMIT": None,
        "PULL_ENDPOINTS": True,
    }


class Customers:
    """The receivers. `statuses` has the status with which each tenant responds, if it is not 200."""

    def __init__(self):
        self.statuses = {}
        self.requests = []

    def post(self, request):
        tenant = request.url.rpartition("/")[2]
        status = self.statuses.get(tenant, 200)
        self.requests.append((tenant, status, request))
        return reply(status)

    def read(self):
        """Return the tenant and the ID of each accepted event."""
        accepted = [(tenant, request) for tenant, status, request in self.requests if status == 200]
        return sorted((tenant, json.loads(request.body)["id"]) for tenant, request in accepted)


@pytest.fixture
def customers(receiver, monkeypatch):
    log = Customers()
    monkeypatch.setattr(receiver, "post", log.post)
    return log


def run_documented(name, *, yes=False, replace=()):
    """Run the page's only call of a command with some arguments replaced, and with `yes` its confirmation."""
    lines = [shlex.split(example.source) for example in read_examples("howto/incidents.md", "sh")]
    [words] = [words for words in lines if words[2:3] == [name]]
    replace = dict(replace)
    assert set(replace) <= set(words)
    result = run(*(replace.get(word, word) for word in words[2:]))
    return confirm(result) if yes else result


def add_endpoint(tenant, **options):
    return endpoints.create(f"https://hooks.example.com/{tenant}", ["*"], tenant=tenant, **options).endpoint


def send(tenant, event_type="order.paid", using="default", **options):
    with transaction.atomic(using=using):
        return emit(event_type, {}, tenant=tenant, using=using, **options).id


def list_failed_checks():
    """Run the page's doctor, and return its lines for the checks that fail."""
    result = run_documented("webhooks_doctor")
    lines = [line.removeprefix("FAIL").strip() for line in result.out.splitlines() if line.startswith("FAIL")]
    assert result.code == bool(lines)
    return lines


def test_pause_all_sending(customers):
    lines = [line for row in read_examples("howto/incidents.md", "sh") for line in row.source.splitlines()]
    pause, resume = (shlex.split(line)[2:] for line in lines if "webhooks_sending" in line)
    add_endpoint("acme")

    assert run(*pause).out.startswith("Sending has been paused since")
    event_id = send("acme")
    inline.run()
    run_sweep("default")
    assert customers.requests == []
    assert "paused for all endpoints" in run_documented("webhooks_doctor").out
    assert not any("paused" in line for line in list_failed_checks())

    assert run(*resume).out == "Sending is not paused.\n"
    inline.run()
    assert customers.read() == [("acme", event_id)]


class Internet:
    """Three customers' servers and a resolver on loopback, which the real transport uses."""

    LABELS = ("acme", "books", "cargo")

    def __init__(self, stack, authority):
        self._stack = stack
        self._context = authority.context(*(f"{label}.example.com" for label in self.LABELS))
        self._servers = []
        stack.enter_context(name_server()).ttl = 0  # The simulated clock does not expire cached responses.
        self.port = 0
        self._start_server()

    def _start_server(self):
        response = http_reply("200 OK", b"ok", "Connection: close")
        server = Server(answers(response), port=self.port, context=self._context)
        self._stack.callback(server.close)
        self._servers.append(server)
        self.port = server.port

    @contextmanager
    def fail(self, fault):
        with ExitStack() as stack:
            if fault == "failing DNS":
                stack.enter_context(patch.dict(CODES, dict.fromkeys(self.LABELS, CODES["broken"])))
            else:
                self._servers[-1].close()
                stack.callback(self._start_server)
            if fault == "dropped packets":
                stack.enter_context(black_holes(["127.0.0.1"], self.port))
            yield

    def read(self):
        """Return the ID of each event that has arrived."""
        return sorted(json.loads(body)["id"] for server in self._servers for _, body in server.requests)


@pytest.mark.slow
@pytest.mark.usefixtures("ignore_interruptions")
@pytest.mark.parametrize(
    ("fault", "error"),
    [("failing DNS", "dns"), ("refused connections", "connect"), ("dropped packets", "connect")],
)
def test_your_network_is_down(fault, error, wait, settings, monkeypatch, request, tmp_path):
    authority = Authority(tmp_path)
    stack = ExitStack()
    request.addfinalizer(stack.close)
    internet = Internet(stack, authority)
    heartbeats = []
    monkeypatch.setattr(heartbeat, "call_operator_url", lambda url, **_: heartbeats.append(url) or reply(200))
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "QUEUE": "poll",
        "OUTBOX_DATABASES": ["default"],
        "EXTRA_PORTS": [internet.port],
        "CA_BUNDLE": str(authority.bundle),
        "ALERT_EMAILS": ["ops@example.com"],
        "HEARTBEAT_SECRET_URL": "https://hooks.example.com/ping",
    }
    hooks = []
    for tenant, policy in zip(internet.LABELS, ("standard", "strict", "quick"), strict=True):
        url = f"https://{tenant}.example.com:{internet.port}/"
        hooks.append(endpoints.create(url, ["*"], tenant=tenant, policy=policy).endpoint)
    sent = []

    def limit_connect_time(seconds):
        """Twenty minutes of failures would also disable each endpoint."""
        overrides = {"auto_disable": {"failures": 2, "span": 1200}, "connect_timeout": seconds}
        for hook in hooks:
            endpoints.update(hook, policy_overrides=overrides)

    def work(minutes, tenants=()):
        heartbeats.clear()
        sent.extend(send(tenant) for tenant in tenants)
        wait(seconds=0)
        wait(minutes=minutes)
        run_sweep("default")
        send_notifications()

    work(1, internet.LABELS)
    assert (list_failed_checks(), len(heartbeats), internet.read()) == ([], 1, sorted(sent))
    since = {SINCE: timezone.now().isoformat()}

    limit_connect_time(0.1 if fault == "dropped packets" else 5)
    with internet.fail(fault):
        for _ in range(2):
            work(30, internet.LABELS)
        [line] = list_failed_checks()
    limit_connect_time(5)
    assert line.startswith("network: 3 of 3 endpoints, of 3 customers, have stopped responding since")
    assert f"{error}: " in line  # On a busy machine, a lookup can use up the short timeout.
    assert (heartbeats, len(internet.read())) == ([], 3)
    assert [message.subject.partition(":")[0] for message in mail.outbox] == ["Network"]

    endpoints.replay(hooks[0], [Delivery.objects.filter(endpoint=hooks[0]).latest("pk").event.public_id])
    work(1)
    assert list_failed_checks() == []
    assert run_documented("webhooks_recover", yes=True, replace=since).code == 0
    for _ in range(3):
        work(10)
    assert (list_failed_checks(), len(heartbeats), internet.read()) == ([], 1, sorted(sent))
    assert {address for message in mail.outbox for address in message.to} == {"ops@example.com"}
    assert not any("receiver must" in message.body for message in mail.outbox)


@pytest.mark.pg
def test_the_database_rejects_writes(customers, wait, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "QUEUE": "poll", "OUTBOX_DATABASES": ["default"]}
    add_endpoint("acme")
    event_id = send("acme")
    run_sweep("default")
    with connections["default"].cursor() as cursor:
        cursor.execute("SET default_transaction_read_only = on")
        try:
            assert list_failed_checks() == ["database default: rejects writes, because it is read-only"]
        finally:
            cursor.execute("RESET default_transaction_read_only")
    wait(minutes=2)
    run_sweep("default")
    send_notifications()
    assert (list_failed_checks(), customers.read(), mail.outbox) == ([], [("acme", event_id)], [])


def test_recover_everyone(customers, wait):
    names = ("failed", "waiting", "disabled", "by-hand", "paused", "dismissed", "healthy")
    hooks = {name: add_endpoint(name) for name in names}
    for name in ("failed", "paused", "dismissed"):
        endpoints.update(hooks[name], policy_overrides={"waits": [1]})
    endpoints.update(hooks["waiting"], policy_overrides={"waits": [3600]})
    customers.statuses = dict.fromkeys(set(names) - {"healthy"}, 500)
    send("failed")
    wait(seconds=0)
    wait(minutes=1)
    since = {SINCE: timezone.now().isoformat()}
    owed = []
    while endpoints.get(hooks["disabled"].public_id).state.enabled:
        assert len(owed) < 50
        owed.append(("disabled", send("disabled")))
        wait(seconds=0)
        wait(hours=6)
    endpoints.update(hooks["by-hand"], enabled=False)
    for occurred_at in (None, timezone.now() - timedelta(days=20)):
        sent = {name: send(name, occurred_at=occurred_at) for name in names}
        owed += [(name, sent[name]) for name in ("failed", "waiting", "disabled")]
    for _ in range(2):
        wait(seconds=20)
    endpoints.pause(hooks["paused"])
    endpoints.dismiss_missed(hooks["dismissed"])
    customers.statuses.clear()
    customers.requests.clear()

    counted = run_documented("webhooks_recover", replace=since)
    assert f": {len(owed)}\nEndpoints with events to recover: 3\nEndpoints to enable: 1\n" in counted.out
    wait(seconds=0)
    assert customers.requests == []

    for queued_count in (len(owed), 0):
        result = run_documented("webhooks_recover", yes=True, replace=since)
        assert f"Deliveries queued: {queued_count}\n" in result.out
        assert result.err.endswith(f" {queued_count} queued.\n")
        wait(seconds=1)
        assert customers.read() == sorted(owed)
    endpoints.resume(hooks["paused"])
    wait(seconds=1)
    send_notifications()
    assert customers.read() == sorted(owed)
    assert not endpoints.get(hooks["by-hand"].public_id).state.enabled
    assert mail.outbox == []
    assert AuditEntry.objects.filter(action="installation.recovery_begun").count() == 2


def test_withdraw_wrong_events(customers, wait):
    names = ("healthy", "failed", "retrying", "disabled", "paused")
    hooks = {name: add_endpoint(name) for name in names}
    endpoints.update(hooks["failed"], policy_overrides={"waits": [1]})
    consumer = endpoints.create_pull(["*"], tenant="consumer").endpoint
    endpoints.update(hooks["disabled"], enabled=False)
    endpoints.pause(hooks["paused"])
    start = timezone.now()
    correct = [("paused", send("paused", "card.deleted"))]
    wait(minutes=1)
    period = {SINCE: timezone.now().isoformat()}
    customers.statuses = {"failed": 500, "retrying": 500}

    def emit_wrong_events():
        tenants = (*names, "consumer")
        times = {"default": start - timedelta(days=10), "second": None}
        return [
            (name, send(name, "card.deleted", using, occurred_at=times[using]))
            for name in tenants
            for using in OUTBOXES
        ]

    wrong = emit_wrong_events()
    wait(seconds=0)
    wait(seconds=2)
    assert Delivery.objects.filter(state="exhausted").count() == 2
    wrong += emit_wrong_events()  # The workers have stopped.
    correct += [(name, send(name, "card.created")) for name in names]
    period[UNTIL] = timezone.now().isoformat()
    correct += [("healthy", send("healthy", "card.deleted")), *customers.read()]
    customers.statuses.clear()

    report = "Already delivered: 2\n  to tenant healthy: 2\n"
    assert f": 24\n{report}" in run_documented("webhooks_withdraw", replace=period).out
    assert not OutboxEntry.objects.exclude(cancelled_at=None).exists()
    result = run_documented("webhooks_withdraw", yes=True, replace=period)
    assert result.out.endswith(f"Withdrawn: 24\n{report}")
    assert result.err.endswith(": 24 of 24 withdrawn.\n")
    repeated = run_documented("webhooks_withdraw", yes=True, replace=period)
    assert repeated.out.endswith(f"Withdrawn: 0\nWithdrawn, canceled or removed earlier: 24\n{report}")

    endpoints.update(hooks["disabled"], enabled=True)
    endpoints.resume(hooks["paused"])
    wait(seconds=1)
    for name, hook in hooks.items():
        assert list_missed_events(OPERATOR, hook).rows == []
        endpoints.recover(hook, start)
        assert endpoints.replay(hook, event_ids=[key for tenant, key in wrong if tenant == name]).queued == 0
    for delivery in Delivery.objects.filter(endpoint=hooks["failed"], event__type="card.deleted"):
        with pytest.raises(Conflict, match="canceled"):
            resend(OPERATOR, delivery)
    inline.run_jobs()
    for _ in range(3):
        wait(hours=1)
    assert endpoints.pull(consumer) == []
    assert customers.read() == sorted(correct)
    assert not Delivery.objects.exclude(state__in=["delivered", "cancelled"]).exists()
    send_notifications()
    assert mail.outbox == []


def test_make_a_copy_safe(customers, wait, settings, monkeypatch):
    monkeypatch.setattr(isolate, "WATCH_SECONDS", 0)
    hook = add_endpoint("acme")
    consumer = endpoints.create_pull(["*"], tenant="acme").endpoint
    customers.statuses = {"acme": 500, "staging": 500}
    send("acme")

    def fail_for_hours():
        for _ in range(8):
            wait(minutes=30)
            send_notifications()

    fail_for_hours()
    assert ["acme@example.com"] in [sent.to for sent in mail.outbox]
    send("acme", using="second")
    name = {"shop_staging": str(connections["default"].settings_dict["NAME"])}

    assert "may be production" in run_documented("webhooks_isolate_copy", replace=name).fault
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [OTHER_KEY]}
    assert "not 'shop_staging'" in run_documented("webhooks_isolate_copy").fault
    assert "never give it production's key" in next(check_master_keys()).fix
    assert Endpoint.objects.filter(deleted_at=None).count() == 2
    assert "Endpoints: 2\n" in run_documented("webhooks_isolate_copy", replace=name).out

    customers.requests.clear()
    mail.outbox.clear()
    for call in (lambda: endpoints.test(hook), lambda: endpoints.pull(consumer)):
        with pytest.raises(NotFound):
            call()
    endpoints.create("https://hooks.example.com/staging", ["*"], tenant="acme")
    event_id = send("acme")
    fail_for_hours()
    customers.statuses.clear()
    wait(hours=12)
    send_notifications()
    assert {tenant for tenant, _, _ in customers.requests} == {"staging"}
    assert ("staging", event_id) in customers.read()
    assert mail.outbox == []
    assert next(check_master_keys()).level == "ok"


def test_replace_a_lost_master_key(customers, wait, settings):
    headers = {"Authorization": "Bearer token"}
    hook = add_endpoint("acme", headers=headers)
    since = {SINCE: timezone.now().isoformat()}
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [OTHER_KEY]}
    event_id = send("acme")
    for _ in range(4):
        wait(seconds=20)
        send_notifications()
    assert run_documented("webhooks_reseal").code == 1

    secret = endpoints.rotate(hook, overlap_hours=0).secret
    endpoints.update(hook, headers=headers)
    assert "do not open: 0" in run_documented("webhooks_reseal").out
    run_documented("webhooks_recover", yes=True, replace=since)
    wait(minutes=1)

    [(_, _, request)] = customers.requests
    received = {name.lower(): value for name, value in headers_of(request).items()}
    assert Webhook(secret).verify(request.body, received)["id"] == event_id
    assert received["authorization"] == "Bearer token"
    assert next(check_master_keys()).level == "ok"
    assert mail.outbox == []
