"""The interface of the previous release is still present. Additions pass and removals fail."""

import json
from ast import literal_eval
from fnmatch import fnmatchcase

import pytest

from webhooks_app import conf

from .interface import KINDS, breaking_changes, signature
from .releases import DATA, PREVIOUS_RELEASE, run_module

# Patterns of the deliberate differences, by kind. Each needs an upgrade step in the changelog, unless it
# breaks no caller.
ACCEPTED: dict[str, list[str]] = {}


@pytest.fixture(scope="module")
def recorded():
    return json.loads((DATA / PREVIOUS_RELEASE / "interface.json").read_text())


@pytest.fixture(scope="module")
def current():
    return json.loads(run_module("tests.compat.interface", database_url="sqlite://:memory:"))


@pytest.mark.parametrize("kind", KINDS)
def test_released_interface_differs_only_as_accepted(recorded, current, kind):
    changes = breaking_changes(recorded[kind], current[kind])
    patterns = ACCEPTED.get(kind, [])
    unexpected = [change for change in changes if not any(fnmatchcase(change, text) for text in patterns)]
    assert not unexpected, "\n".join(unexpected)
    assert [text for text in patterns if not any(fnmatchcase(change, text) for change in changes)] == []


def test_remaining_settings_accept_their_released_defaults(recorded, current, settings):
    values = {
        name: literal_eval(facts[0])
        for name, facts in recorded["settings"].items()
        if facts and name in current["settings"]
    }
    values.pop("EVENT_CLASSES", None)  # The record has the parsed value. A project writes a dict.
    settings.WEBHOOKS = {**values, "MASTER_KEYS": settings.WEBHOOKS["MASTER_KEYS"]}
    assert values["SENDER_THREADS"] == conf.current().SENDER_THREADS


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda a, b=1, c=2, *, d=3: None, []),
        (lambda a=0, b=1: None, []),
        (lambda a, b=2: None, ["f lost: b=1"]),
        (lambda a, *, b=1: None, ["f lost: b at 1"]),
        (lambda a, /, b=1: None, ["f lost: keyword a"]),
        (lambda a, b=1, *, c: None, ["f now requires c"]),
        (None, ["f was removed"]),
    ],
)
def test_comparison_reports_only_changes_that_break_callers(function, expected):
    new = {"g": [], **({"f": signature(function)} if function else {})}
    assert breaking_changes({"f": signature(lambda a, b=1: None)}, new) == expected
