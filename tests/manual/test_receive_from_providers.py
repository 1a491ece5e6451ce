"""The manual's handler adds its credit once, although it has no code for duplicates."""

import json
import sys
import unittest
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection, models

from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.db.transactions import db_now
from webhooks_app.inbound import webhook_handler
from webhooks_app.inbound.processing import process_due
from webhooks_app.models import InboundEvent
from webhooks_app.worker.inbound import InboundThreads

BODY = json.dumps({"data": {"object": {"customer": "cus_1", "amount_paid": 10}}}).encode()


@pytest.fixture
def example(transactional_db, run_example, settings, monkeypatch):
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "shop"]

    class Account(models.Model):
        stripe_id = models.CharField(max_length=255, unique=True)
        credit = models.BigIntegerField(default=0)

        class Meta:
            app_label = "shop"

        def __str__(self):
            return self.stripe_id

    monkeypatch.setitem(sys.modules, "shop.models", SimpleNamespace(Account=Account))
    with connection.schema_editor() as editor:
        editor.create_model(Account)
    yield run_example("howto/receive-from-providers.md", "# shop/handlers.py")
    with connection.schema_editor() as editor:
        editor.delete_model(Account)
    del apps.all_models["shop"]


def test_credit_is_added_once_although_it_and_a_later_handler_fail(example):
    @webhook_handler("stripe", "invoice.paid")
    def send_receipt(webhook):
        assert webhook.attempt > 5

    event = InboundEvent.objects.create(provider="stripe", event_id="evt_1", type="invoice.paid", body=BODY)
    process_due()
    event.refresh_from_db()
    assert event.error.startswith("DoesNotExist")
    example.Account.objects.create(stripe_id="cus_1")
    for _ in range(5):
        InboundEvent.objects.update(next_at=db_now("default"))
        process_due()
    assert InboundEvent.objects.get().state == "processed"
    assert example.Account.objects.get().credit == 10


def test_example_of_a_test_passes(example, run_example):
    tests = run_example("howto/receive-from-providers.md", "# shop/tests.py")
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromModule(tests).run(result)
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


def test_simultaneous_events_create_one_account(example, run_example):
    run_example("howto/receive-from-providers.md", "# shop/accounts.py")
    values = {"provider": "stripe", "type": "customer.subscription.created", "body": BODY}
    InboundEvent.objects.bulk_create(InboundEvent(event_id=number, **values) for number in range(12))
    threads = InboundThreads()
    threads.wake()
    try:
        wait_for(lambda: not InboundEvent.objects.filter(state="pending").exists())
    finally:
        threads.stop()
        assert threads.join(TIMEOUT_SECONDS)
    assert set(InboundEvent.objects.values_list("state", "attempts")) == {("processed", 1)}
    assert example.Account.objects.get().credit == 100
