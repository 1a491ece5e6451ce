"""Redaction and personal fields also apply to a converter's result."""

import json

import pytest

from tests.support.pipeline.driving import tick
from webhooks_app import endpoints, event_type, event_types
from webhooks_app.destinations import payload

pytestmark = pytest.mark.django_db
IBAN = "DE89370400440532013000"
CONVERTERS = []


def convert(name, data, source, target):
    return CONVERTERS[-1](data)


@pytest.fixture
def send(product, consumer, emit, monkeypatch):
    """Return a function that emits a version to an endpoint that is pinned to version 1."""
    monkeypatch.setattr(f"{__name__}.CONVERTERS", [])
    payload._log_withheld_value.cache_clear()
    endpoints.create(consumer.url, ["order.*"], "acme", api_version="latest")

    def send_version(data, converter=None, *, personal=(), redact=None):
        event_types._types.clear()
        event_type("order.paid", version=2 if converter else 1, personal=personal)
        product(PAYLOAD_CONVERTER=f"{__name__}.convert", REDACT={"order.*": redact} if redact else {})
        CONVERTERS.append(converter)
        emit(data)
        return json.loads(consumer.requests[-1].body)["data"]

    return send_version


def rename(value):
    if isinstance(value, list):
        return [rename(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {name.replace("bank", "iban"): rename(item) for name, item in value.items()}


@pytest.mark.parametrize("action", ["drop", "hash"])
@pytest.mark.parametrize("has_new_rule", [False, True])
@pytest.mark.parametrize(
    ("path", "data"),
    [
        ("bank", {"n": 1, "bank": IBAN}),
        ("bank", {"bank": {"number": IBAN, "limit": 1.5}}),
        ("bank", {"bank": {IBAN: None}}),
        ("bank", {"bank": False}),
        ("bank", {"bank": "new", "_previous": {"bank": IBAN}}),
        ("payers.bank", {"payers": [{"bank": IBAN}, {"bank": 7}]}),
    ],
)
def test_converted_event_is_redacted_like_an_old_one(send, action, has_new_rule, path, data):
    redact = {path.replace("bank", "iban"): action} | ({path: action} if has_new_rule else {})
    expected = send(rename(data), redact=redact)
    assert IBAN not in str(expected)
    assert send(data, rename, redact=redact) == expected


@pytest.mark.parametrize("wrap", [lambda value: [value], lambda value: {"number": value, "bic": None}])
def test_hash_in_a_new_structure_is_not_hashed_again(send, wrap):
    redact = {"iban": "hash", "bank": "hash"}
    hashed = send({"iban": IBAN}, redact=redact)["iban"]
    converted = send({"bank": IBAN}, lambda data: {"iban": wrap(data["bank"])}, redact=redact)
    assert converted == {"iban": wrap(hashed)}
    assert IBAN not in str(send({"bank": "1"}, lambda data: {"iban": [data["bank"], IBAN]}, redact=redact))


@pytest.mark.parametrize("value", [7, "7", 1.5, [7, 8], {"id": 7, "is_company": True}])
def test_value_from_the_filtered_input_stays(send, caplog, value):
    data = {"customer": {"name": "Ann"}, "customer_id": value}
    converted = send(data, lambda data: {"customer": data["customer_id"]}, personal=["customer"])
    assert converted == {"customer": value}
    assert "PAYLOAD_CONVERTER" not in caplog.text


def test_later_api_version_does_not_disclose_an_unmarked_value(product, consumer, emit, clock, monkeypatch):
    monkeypatch.setattr(f"{__name__}.CONVERTERS", [lambda data: {"contact": data["email"]}])
    endpoint = endpoints.create(consumer.url, ["order.*"], "acme").endpoint
    event = emit({"email": "ann@example.com"})
    event_type("order.paid", personal=["contact"])
    product(API_VERSION="2027-01-01", PAYLOAD_CONVERTER=f"{__name__}.convert")
    clock.advance(seconds=5)
    endpoints.update(endpoint, api_version="latest")
    clock.advance(seconds=5)

    endpoints.replay(endpoint, [event], webhook_id="new")
    tick()

    body = json.loads(consumer.requests[-1].body)
    assert (body["api_version"], body["data"]) == ("2027-01-01", {})


def test_opt_in_can_be_added_while_another_is_missing(consumer, product):
    endpoint = endpoints.create(consumer.url, ["*"], "acme").endpoint
    endpoints.update(endpoint, payload_mode="fat")
    event_type("order.paid", personal=["contact"])
    event_type("user.created", personal=["name"])
    endpoints.update(endpoint, acknowledged_fields=["order.paid:contact"])
    assert endpoints.get(endpoint).acknowledged_fields == ["order.paid:contact"]


@pytest.mark.parametrize("value", ["Ann", "hidden@example.com", True, {"id": 7, "is_minor": True}])
def test_other_value_is_removed_and_logged_once(send, caplog, value):
    data = {"customer": "Ann", "id": 7, "is_gift": True}
    for _ in range(2):
        assert send(data, lambda data: {"customer": value}, personal=["customer"]) == {}
    [message] = [message for message in caplog.messages if "PAYLOAD_CONVERTER" in message]
    assert "customer of order.paid" in message
    assert "placeholder" in message
    assert "Ann" not in message


def rename_top_level(data):
    return {{"amount": "total", "contact": "email"}.get(name, name): value for name, value in data.items()}


def rename_in_place(data):
    data["total"] = data.pop("amount")
    return data


@pytest.mark.parametrize(
    "converter", [rename_top_level, rename_in_place, lambda data: {"n": data["n"], "total": data["amount"]}]
)
@pytest.mark.parametrize(
    ("previous", "expected"), [({"amount": 1}, {"total": 1}), ({"n": None}, {"n": None})]
)
def test_previous_values_are_converted(send, converter, previous, expected):
    converted = send({"n": 7, "amount": 2, "_previous": previous}, converter)
    assert converted == {"n": 7, "total": 2, "_previous": expected}


def test_previous_value_of_a_combined_field_is_complete(send):
    data = {"first": "Ann", "last": "Lee", "_previous": {"last": "Kim"}}
    converted = send(data, lambda data: {"name": f"{data['first']} {data['last']}"})
    assert converted == {"name": "Ann Lee", "_previous": {"name": "Ann Kim"}}


@pytest.mark.parametrize("keeps_key", [False, True])
def test_previous_value_that_cannot_be_converted_does_not_fail_the_event(send, keeps_key):
    def convert_cents(data):
        return (data if keeps_key else {"n": data["n"]}) | {"price": data["price"] // 100}

    data = {"n": 2, "price": 500, "_previous": {"n": 1, "price": None}}
    assert send(data, convert_cents) == {"n": 2, "price": 5, "_previous": {"n": 1}}


@pytest.mark.parametrize("protection", ["personal", "drop", "hash"])
def test_previous_value_that_the_converter_looks_up_is_protected(send, protection):
    options = {"personal": ["iban"]} if protection == "personal" else {"redact": {"iban": protection}}
    data = {"payer": 2, "_previous": {"payer": 1}, "_omitted": ["notes"]}
    assert IBAN not in str(send(data, lambda data: data | {"iban": f"{IBAN}{data['payer']}"}, **options))


def test_converter_can_set_the_previous_values(send):
    data = {"amount": 2, "_previous": {"amount": 1}}
    assert send(data, lambda data: {"total": 2, "_previous": {}}) == {"total": 2, "_previous": {}}


@pytest.mark.parametrize("name", ["contact", "email"])
@pytest.mark.parametrize("protection", ["personal", "drop", "hash"])
def test_converted_previous_values_are_protected(send, name, protection):
    options = {"personal": [name]} if protection == "personal" else {"redact": {name: protection}}
    if protection == "personal":
        options["personal"].append("contact")
    data = {"contact": "new@example.com", "amount": 2, "_previous": {"contact": IBAN, "amount": 1}}
    previous = send(data, rename_top_level, **options)["_previous"]
    assert IBAN not in str(previous)
    assert set(previous) == ({"total", "email"} if protection == "hash" else {"total"})


@pytest.mark.parametrize(
    ("data", "omitted"),
    [
        ({"_omitted": ["amount", "notes"]}, ["notes", "total"]),
        ({"amount": {"n": 1}, "_omitted": ["amount.text"]}, ["total.text"]),
        ({"amount": 2, "_previous": {}, "_omitted": ["_previous.amount"]}, ["_previous.total"]),
        ({"_omitted": ["amount", "contact"]}, ["total"]),
    ],
)
def test_omitted_paths_follow_a_renamed_field(send, data, omitted):
    assert send(data, rename_top_level, personal=["contact", "email"])["_omitted"] == omitted


def test_omitted_path_stays_if_the_converter_needs_its_value(send):
    def convert_cents(data):
        return {"total": int(data["cents"]) / 100} if "cents" in data else {}

    assert send({"_omitted": ["cents"]}, convert_cents) == {"_omitted": ["cents"]}
