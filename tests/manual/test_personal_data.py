"""The pages on personal data show the payloads that the app sends."""

import pytest

from tests.support.manual import read_payloads
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import endpoints, event_type, event_types
from webhooks_app.exceptions import InvalidRequest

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
