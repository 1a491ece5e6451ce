"""The lock file and a system check notice a redacted field or type whose new name has no rule."""

import json

import pytest

from tests.support.commands import run
from tests.support.schemas import STRING, record
from webhooks_app import conf, event_type, event_types
from webhooks_app.checks import values

IBAN = record(id=STRING, iban=STRING)
BANK = record(id=STRING, bank=STRING)
OLD = {"a.sent": {"schema": IBAN}}
RETIRED = {"a.sent": {"schema": IBAN, "retired": True}}
NEW_FIELD = {"a.sent": {"schema": BANK, "version": 2, "previous_schemas": {1: IBAN}}}
NESTED = {"a.sent": NEW_FIELD["a.sent"] | {"schema": record(payer=IBAN)}}
NEW_TYPE = RETIRED | {"b.sent": {"schema": IBAN}}
# Another type has the same field and rule throughout.
OTHER = {"other": {"schema": record(iban=STRING)}}


@pytest.fixture
def deploy(settings):
    def register(types, rules):
        event_types._types.clear()
        for name, options in (OTHER | types).items():
            event_type(name, **options)
        redact = {name: dict.fromkeys(paths.split(), "drop") for name, paths in rules.items()}
        settings.WEBHOOKS = {**settings.WEBHOOKS, "REDACT": {"other": {"iban": "hash"}, **redact}}

    return register


@pytest.fixture
def file(deploy, tmp_path):
    deploy(OLD, {"a.sent": "iban"})
    path = tmp_path / "lock.json"
    run("webhooks_schemas", "lock", str(path))
    return path


def list_warnings():
    messages = [message for check in values.CHECKS for message in check(conf.current())]
    return [message.msg for message in messages if message.id.endswith(("E020", "E021", "W006"))]


@pytest.mark.parametrize(
    ("types", "rules", "is_warned"),
    [
        (NEW_FIELD, {"a.sent": "iban"}, True),
        (NEW_FIELD, {"*": "iban"}, True),
        (NEW_FIELD, {"a.sent": "iban id"}, True),
        (NESTED, {"a.sent": "iban"}, True),
        (NEW_TYPE, {"a.sent": "iban"}, True),
        (NEW_TYPE, {"a.*": "iban"}, True),
        # Only the lock file knows these.
        (OLD, {}, False),
        (NEW_FIELD, {"a.sent": "bank"}, False),
        (OLD | {"b.sent": {"schema": IBAN}}, {"a.sent": "iban"}, False),
        (RETIRED | {"b.sent": {"schema": BANK}}, {"a.sent": "iban"}, False),
        (RETIRED | {"b.sent": {}}, {"a.sent": "iban"}, False),
    ],
)
def test_lost_redaction_fails_until_it_is_accepted(deploy, file, types, rules, is_warned):
    deploy(types, rules)
    assert any("iban" in text for text in list_warnings()) is is_warned
    result = run("webhooks_schemas", "check", str(file))
    assert result.code == 1
    assert "iban" in result.fault
    assert "iban" in run("webhooks_schemas", "lock", str(file)).err
    assert run("webhooks_schemas", "check", str(file)).out == "No breaking changes found.\n"


@pytest.mark.parametrize(
    ("types", "rules"),
    [
        (OLD, {"*": "iban"}),
        (RETIRED, {"a.sent": "iban"}),
        (OLD | {"b.sent": {"schema": BANK}, "c.sent": {}}, {"a.sent": "iban"}),
        (NEW_FIELD, {"a.sent": "iban bank"}),
        (NESTED, {"a.sent": "iban payer.iban"}),
        (NESTED, {"a.sent": "iban payer"}),
        (NEW_TYPE, {"*": "iban"}),
        (NEW_TYPE | {"c.sent": {}}, {"a.sent": "iban", "b.sent": "iban"}),
        (RETIRED | {"b.sent": {"schema": BANK}}, {"a.sent": "iban", "b.sent": "bank"}),
    ],
)
def test_rules_for_both_names_pass(deploy, file, types, rules):
    deploy(types, rules)
    assert list_warnings() == []
    assert run("webhooks_schemas", "check", str(file)).code == 0


def test_first_schema_of_a_type_passes(deploy, file):
    deploy({"a.sent": {}}, {"*": "iban"})
    run("webhooks_schemas", "lock", str(file))
    deploy({"a.sent": {"schema": record(id=STRING)}}, {"*": "iban"})
    assert run("webhooks_schemas", "check", str(file)).code == 0


@pytest.mark.parametrize(
    ("old", "new", "rules"),
    [
        (record(iban=STRING, bic=STRING), record(bank=record(iban=STRING, bic=STRING)), "iban bic bank"),
        (record(first=STRING, last=STRING), record(name=STRING), "first last name"),
        (IBAN, record(id=STRING), "iban"),
    ],
    ids=["moved", "merged", "removed"],
)
def test_no_warning_if_every_added_field_has_a_rule(deploy, old, new, rules):
    deploy({"a.sent": {"schema": new, "version": 2, "previous_schemas": {1: old}}}, {"a.sent": rules})
    assert list_warnings() == []


def test_field_that_is_renamed_inside_an_object_is_reported(deploy):
    options = {"schema": record(payer=BANK), "version": 2, "previous_schemas": {1: record(payer=IBAN)}}
    deploy({"a.sent": options}, {"a.sent": "payer.iban"})
    assert len(list_warnings()) == 1


def test_file_of_an_earlier_release_passes(deploy, file):
    file.write_text(json.dumps({"a.sent": {"version": 1, "schema": IBAN}}))
    deploy(NEW_FIELD, {"a.sent": "iban"})
    assert run("webhooks_schemas", "check", str(file)).code == 0


@pytest.mark.parametrize(("schema", "is_warned"), [(BANK, False), (None, True)])
def test_type_without_a_schema_succeeds_only_another_without_one(deploy, schema, is_warned):
    deploy({"a.sent": {"schema": schema, "retired": True}, "b.sent": {}}, {"a.sent": "bank"})
    assert bool(list_warnings()) is is_warned
