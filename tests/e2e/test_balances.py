"""Handlers credit each event exactly once, whatever happens to the workers. The sender keeps the record."""

import json
import random
import time
from collections import Counter
from itertools import product

import pytest
from django.db import connections
from django.db.models.functions import Now
from django.test import Client
from django.utils import timezone

from tests.e2e import crediting_handlers
from tests.e2e.broker import redis_broker
from tests.e2e.listening import DefaultRunCommand
from tests.e2e.processes import Worker
from tests.e2e.settings import ALIAS
from tests.support.providers.signing import SECRET, headers_of
from webhooks_app.models import InboundEvent

pytestmark = pytest.mark.long

BOOKS = ("sales", "tax", "bonus")
CUSTOMERS = range(10)
SHOPS = ("acme", "birch", "cedar")
KILL_POINTS = ("before_commit", "after_commit", "between_handlers")


class Bank:
    """The pytest process is the provider and an up-to-date web process."""

    def __init__(self, stage):
        self.stage = stage
        self.sent = Counter()
        self.pending = InboundEvent.objects.filter(state="pending")
        self._count = 0
        crediting_handlers.register("current")
        stage.choice.constants |= {
            "webhooks_app.inbound.processing:CLAIM_DURATION": 2.0,
            "webhooks_app.worker.inbound:CLAIM_DURATION": 2.0,
            "tests.e2e.crediting_handlers:FOLDER": str(stage.folder),
        }
        with connections[ALIAS].cursor() as cursor:
            cursor.execute("CREATE TABLE account (book text, customer integer, balance bigint DEFAULT 0)")
            cursor.execute("CREATE TABLE customer (name text PRIMARY KEY)")
            cursor.executemany("INSERT INTO account VALUES (%s, %s)", list(product(BOOKS, CUSTOMERS)))

    def start_worker(self, worker_class, release, **options):
        stage = self.stage
        worker = worker_class(stage.folder, stage.choice, environment={"RELEASE": release}, **options)
        stage.keep(worker)
        stage.workers.append(worker)
        return worker.start().supervise()

    def send(self, event_type="payment", *, failures=0, kill_at=""):
        self._count += 1
        customer = self._count % len(CUSTOMERS)
        amount = random.randrange(1, 10**9)
        body = json.dumps({"customer": customer, "amount": amount, "failures": failures, "kill_at": kill_at})
        headers = {**headers_of("github", str(self._count), body), "x-github-event": event_type}
        response = Client().post("/webhooks/in/github/", body, "application/json", headers=headers)
        assert response.status_code == 200
        self.sent[customer] += amount

    def send_new_customer(self, number):
        """Send another provider's event. Its tenants can have threads of their own."""
        body = json.dumps({"name": "new"})
        headers = {**headers_of("shopify", str(number), body), "x-shopify-topic": "customers/create"}
        url = f"/webhooks/in/shopify/{SHOPS[number % len(SHOPS)]}/"
        assert Client().post(url, body, "application/json", headers=headers).status_code == 200

    def send_traffic(self, count):
        for _ in range(count):
            self.send(failures=random.choice((0, 0, 0, 1, 4)))

    def skip_waits_until(self, condition, what):
        def check():
            self.pending.filter(claim=None, next_at__gt=Now()).update(next_at=Now())
            return condition()

        self.stage.until(check, what, seconds=180, every=0.2)

    def read_balances(self, book):
        return Counter(dict(self.stage.rows("SELECT customer, balance FROM account WHERE book = %s", book)))


@pytest.mark.parametrize(("worker_class", "queue"), [(Worker, "celery"), (DefaultRunCommand, "notify")])
def test_every_balance_is_exact(make_stage, own_postgres, redis_url, worker_class, queue):
    accounts = ["github", *(f"shopify/{shop}" for shop in SHOPS)]
    options = {"QUEUE": queue, "INBOUND_SECRETS": dict.fromkeys(accounts, SECRET)}
    bank = Bank(make_stage(redis_broker(redis_url), postgres=own_postgres.url, **options))
    stage = bank.stage

    bank.start_worker(worker_class, "outdated")
    bank.send_traffic(20)
    worker = bank.start_worker(worker_class, "current")

    # A flood of one provider's handlers hangs, or waits for the row locks of those that hang.
    for _ in range(120):
        bank.send("flood")
    stage.until((stage.folder / "hung").exists, "a handler hangs")
    for number in range(50):
        bank.send_new_customer(number)
    creations = InboundEvent.objects.filter(provider="shopify")
    stage.until(lambda: not creations.filter(state="pending").exists(), "the other provider is finished")
    assert list(creations.values_list("state", "attempts")) == [("processed", 1)] * 50
    assert stage.rows("SELECT name FROM customer") == [("new",)]
    assert bank.pending.filter(type="flood").count() == 120
    (stage.folder / "continue").touch()

    for point in KILL_POINTS:
        # The outdated worker may call the handler first, so several events ask for the kill.
        def has_killed(point=point):
            bank.send(kill_at=point)
            return (stage.folder / point).exists()

        bank.send_traffic(20)
        bank.skip_waits_until(has_killed, f"a worker is killed at {point}")

    def wait_for_a_busy_moment():
        started = InboundEvent.objects.filter(started_at__gte=timezone.now())
        bank.send_traffic(30)
        bank.skip_waits_until(started.exists, "a handler has started")
        time.sleep(random.random() * 0.2)

    for _ in range(2):
        wait_for_a_busy_moment()
        worker.kill()
        worker = bank.start_worker(worker_class, "current")
    wait_for_a_busy_moment()
    own_postgres.kill()
    own_postgres.start()
    connections.close_all()
    bank.send_traffic(20)

    bank.skip_waits_until(lambda: not bank.pending.exists(), "every event is finished")
    assert {book: bank.read_balances(book) for book in BOOKS} == dict.fromkeys(BOOKS, bank.sent)
    assert set(InboundEvent.objects.values_list("state", flat=True)) == {"processed"}


def test_process_that_celery_replaces_finishes_its_handler(make_stage, redis_url):
    """The handler takes six times as long as a shutdown would wait."""
    stage = make_stage(redis_broker(redis_url), INBOUND_SECRETS={"github": SECRET})
    stage.choice.celery["worker_max_tasks_per_child"] = 5
    bank = Bank(stage)
    worker = bank.start_worker(Worker, "current", concurrency=1)
    first_children = worker.children
    bank.send("slow")
    stage.until((stage.folder / "started").exists, "the handler runs")
    stage.tick()
    stage.until(lambda: worker.children != first_children, "the process is replaced")
    assert list(InboundEvent.objects.values_list("state", "attempts")) == [("processed", 1)]
    assert bank.read_balances("sales") == bank.sent
