"""The pages on personal data show the payloads that the app sends."""

from datetime import timedelta

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.utils import timezone

from tests.support.manual import read_payloads
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import endpoints, erase_events, event_type, event_types
from webhooks_app.actions.retention.prune import prune
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Attempt, Job, OutboxEntry

pytestmark = pytest.mark.django_db(transaction=True)
PAGE = "howto/personal-data.md"
PAID, WITHHELD = read_payloads(PAGE, "Mark a field as personal")


@pytest.fixture
def endpoint(run_example, start_app):
    start_app(run_example("howto/personal-data.md", "# shop/apps.py"))
    return EndpointFactory(tenant_id="acme", events=["order.paid"], ordering="fifo")


@pytest.fixture
def opted_in(endpoint, run_example):
    run_example("howto/personal-data.md", "def send_email_addresses").send_email_addresses(endpoint)
    return endpoints.get(endpoint.public_id)


@pytest.fixture
def send(deliver):
    """Return a function that emits the given payloads, and returns the data of all new requests."""

    def run(*payloads):
        for data in payloads:
            emit_for("acme", data=data)
        return [data for _, data in deliver()]

    return run


def test_personal_field_is_withheld(endpoint, send):
    assert send(PAID) == [WITHHELD]


def test_endpoint_receives_a_personal_field_after_opting_in(opted_in, send):
    assert send(PAID) == read_payloads(PAGE, "Send personal fields to an endpoint")


def test_fat_mode_needs_every_opt_in(endpoint):
    with pytest.raises(InvalidRequest, match=r"order\.paid:email"):
        endpoints.update(endpoint, payload_mode="fat")


def test_snapshot_has_only_the_selected_fields(endpoint, run_example, send):
    run_example("howto/personal-data.md", "def send_only_contact_details").send_only_contact_details(endpoint)
    assert send(PAID) == read_payloads(PAGE, "Send only some fields")


def test_only_removing_the_opt_in_affects_existing_deliveries(opted_in, run_example, send):
    example = run_example("howto/personal-data.md", "def stop_sending_personal_fields")
    endpoints.pause(opted_in)
    [event] = emit_for("acme", data=PAID)
    assert send() == []
    endpoints.update(opted_in, payload_mode="thin")
    endpoints.resume(opted_in)
    assert send() == [PAID]

    example.stop_sending_personal_fields(opted_in)
    endpoints.replay(opted_in, [event.id])
    assert send(PAID) == [WITHHELD, WITHHELD]


def test_opt_in_does_not_follow_a_renamed_field(opted_in, send):
    old, old_received, new, new_received = read_payloads(PAGE, "Change personal fields")
    emit_for("acme", data=old)
    event_types._types.clear()
    event_type("order.paid", personal=["contact"])
    assert send(new) == [old_received, new_received]


def test_redaction_drops_and_hashes_fields(run_example, send):
    emitted, received = read_payloads(PAGE, "Redact fields for all endpoints")
    run_example("howto/personal-data.md", "REDACT")
    EndpointFactory(tenant_id="acme")
    assert send(emitted, emitted) == [received, received]


def test_payloads_are_removed_after_their_own_period(run_example, send):
    run_example("howto/personal-data.md", "PAYLOAD_RETENTION_DAYS")
    EndpointFactory(tenant_id="acme")
    send(PAID)
    assert [prune(now=timezone.now() + timedelta(days=days)).payloads for days in (6, 8)] == [0, 1]
    assert (OutboxEntry.objects.count(), Attempt.objects.count()) == (0, 1)


def test_converter_cannot_fill_in_a_withheld_field(run_example, send):
    emitted, converter_input, *table = read_payloads("reference/personal-data.md", "Converters")
    results = table[::2]
    inputs = []

    def convert(name, data, source, target):
        inputs.append(data)
        return results[len(inputs) - 1]

    run_example("howto/event-types.md", "def convert").convert = convert
    run_example("howto/event-types.md", "PAYLOAD_CONVERTER")
    event_type("order.paid", version=2, personal=["contact", "email"])
    endpoints.pin(EndpointFactory(tenant_id="acme"), "order.paid", 1)
    for received in table[1::2]:
        assert send(emitted) == [received]
    assert inputs == [converter_input] * 4


def test_deletion_is_announced_while_no_worker_runs(run_example, customer, deliver):
    example = run_example("howto/personal-data.md", "def delete_account")
    account_id = str(customer.pk)
    EndpointFactory(tenant_id=None, events=["account.*", "order.*"])
    emit_for(account_id)
    example.delete_account(customer)
    assert deliver() == [("account.deleted", {"account_id": account_id})]


@pytest.fixture
def guide(run_example, settings):
    """Install and connect the guide's models, and return their module."""
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "shop"]
    models = run_example("howto/integrate.md", "class Membership")
    tables = (models.Account, models.Membership, models.Order)
    with connection.schema_editor() as editor:
        for model in tables:
            editor.create_model(model)
    run_example("howto/integrate.md", "class OrderSerializer")
    yield models
    with connection.schema_editor() as editor:
        for model in reversed(tables):
            editor.delete_model(model)
    del apps.all_models["shop"]
    del User.membership_set
    apps.clear_cache()


def test_buyer_is_forgotten(guide, run_example, deliver):
    mark_paid = run_example("howto/integrate.md", "def mark_paid").mark_paid
    forget_buyer = run_example("howto/personal-data.md", "def forget_buyer").forget_buyer
    account = guide.Account.objects.create(name="Acme")
    EndpointFactory(tenant_id=str(account.pk), events=["order.*"])
    first, second, other = (account.order_set.create(total=total) for total in ("11.11", "22.22", "33.33"))
    assert len(deliver()) == 3
    for order in (first, other):
        mark_paid(order)

    forget_buyer(account, [first.pk, second.pk])

    assert {data["id"] for _, data in deliver()} == {other.pk}
    assert set(OutboxEntry.objects.values_list("owner_id", flat=True)) == {str(other.pk)}
    assert Job.objects.values_list("state", "total", "done").get() == ("succeeded", 6, 6)


def test_deleted_instances_are_erased(guide, deliver):
    account = guide.Account.objects.create(name="Acme")
    deleted, cascaded = (account.order_set.create(total=1) for _ in range(2))
    other = guide.Account.objects.create(name="Birch").order_set.create(total=1)
    with transaction.atomic():
        deleted.delete()
        account.delete()
        erase_events(owner=[deleted, cascaded], tenant=account)
    deliver()
    assert set(OutboxEntry.objects.values_list("owner_id", flat=True)) == {str(other.pk)}
