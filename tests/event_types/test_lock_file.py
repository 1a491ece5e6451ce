"""The lock file records what protects stored events, and `webhooks_schemas` reports its loss."""

import json

import pytest

from tests.support.commands import run
from tests.support.schemas import STRING, record
from webhooks_app import event_type, event_types

V1 = record(buyer=record(email=STRING))
V2 = record(contact=STRING)
PROTECTED = {"personal": ["buyer.email"], "permission": "orders:read"}


@pytest.fixture
def file(tmp_path):
    return tmp_path / "lock.json"


@pytest.fixture
def change(file):
    """Lock one definition of order.paid, then run a subcommand with another or with none."""

    def run_after_change(old, new, verb="check"):
        event_type("order.paid", **old)
        assert run("webhooks_schemas", "lock", str(file)).code == 0
        event_types._types.clear()
        if new is not None:
            event_type("order.paid", **new)
        return run("webhooks_schemas", verb, str(file))

    return run_after_change


@pytest.mark.parametrize("schema", [None, V1])
@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(
    ("loss", "expected"),
    [
        ({"personal": []}, "order.paid: buyer.email is no longer personal"),
        ({"permission": None}, "order.paid no longer requires the permission orders:read"),
        ({"permission": "other:read"}, "order.paid no longer requires the permission orders:read"),
    ],
)
def test_lost_protection_fails_at_any_version(change, schema, version, loss, expected):
    old = {"schema": schema, **PROTECTED}
    result = change(old, {**old, "version": version, **loss})
    assert result.code == 1
    assert expected in result.fault
    assert "previous_schemas" in result.fault


@pytest.mark.parametrize(
    "old", [{"schema": V1}, {"personal": ["email"]}, {"permission": "a"}, {"schema": V1, **PROTECTED}]
)
def test_removed_type_should_be_retired(change, old):
    assert "retired=True" in change(old, None).fault


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({}, None),
        ({}, {"schema": V1, **PROTECTED}),
        (PROTECTED, {**PROTECTED, "personal": ["buyer"]}),
        ({"schema": V1, **PROTECTED}, {"schema": V1, **PROTECTED, "retired": True}),
    ],
)
def test_safe_changes_pass(change, old, new):
    result = change(old, new)
    assert result.code == 0
    assert "webhooks_pin" not in result.out


@pytest.mark.parametrize("verb", ["check", "lock"])
def test_new_version_names_the_command_that_pins(change, verb):
    new = {"version": 2, "schema": V2, "previous_schemas": {1: V1}, "personal": ["buyer.email", "contact"]}
    result = change({"schema": V1, "personal": ["buyer.email"]}, new, verb)
    assert (result.code, result.err) == (0, "")
    assert "webhooks_pin --all --type order.paid --to 1" in result.out


def test_lock_accepts_a_loss_with_a_warning(change, file):
    result = change(PROTECTED, {}, "lock")
    assert result.code == 0
    assert "buyer.email is no longer personal" in result.err
    assert run("webhooks_schemas", "check", str(file)).out == "No breaking changes found.\n"


def test_file_without_protections_passes(file):
    """Releases up to 0.8.0 wrote only versions and schemas."""
    file.write_text(json.dumps({"order.paid": {"version": 1, "schema": V1}}))
    event_type("order.paid", version=2, schema=V2)
    event_type("message.sent", **PROTECTED)
    result = run("webhooks_schemas", "check", str(file))
    assert result.code == 0
    assert "out of date" in result.out


@pytest.mark.parametrize(
    "text", ["[]", "<<<<<<<", '{"name": "shop"}', '{"a": {}}', '{"a": {"version": 1, "personal": [1]}}']
)
def test_damaged_file_fails_and_can_be_replaced(file, text):
    file.write_text(text)
    assert "Resolve its merge conflict, or restore it" in run("webhooks_schemas", "check", str(file)).fault
    result = run("webhooks_schemas", "lock", str(file))
    assert result.code == 0
    assert "could not be checked" in result.err


def test_first_lock_has_no_warning(file):
    assert run("webhooks_schemas", "lock", str(file)).err == ""
