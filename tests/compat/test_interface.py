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
ACCEPTED: dict[str, list[str]] = {
    "python": [
        "webhooks_app.core.faults.* was removed",
        "webhooks_app.destinations.broker.* was removed",
        "webhooks_app.net.replies.* was removed",
        "webhooks_app.net.streams.* was removed",
        "webhooks_app.receiving.* was removed",
        "webhooks_app.sources.* was removed",
        "webhooks_app.agents.mcp.Refusal lost: attribute told",
        "webhooks_app.exceptions.* lost: attribute told",
        "webhooks_app.inbound.InboundWebhook.__init__ lost: id=''",
        "webhooks_app.testing.CapturedEvents.note was removed",
        "webhooks_app.defer_model_events was removed",
        "webhooks_app.connect_model lost: *absolute_urls*",
        "webhooks_app.connect_model lost: *include_set_null*",
        "webhooks_app.connect_model lost: include_children=None",
        "webhooks_app.connect_model lost: include_many_to_many=None",
        "webhooks_app.connect_model lost: include_proxies=None",
        "webhooks_app.topics.Record lost: attribute previous_id",
        "webhooks_app.topics.Record.__init__ lost: *previous_id*",
        "webhooks_app.topics.Record.__init__ lost: is_skipped at 10",
        "webhooks_app.*recover_all lost: *emitted*",
        "webhooks_app.*withdraw_events lost: *emitted*",
        "webhooks_app.repairs.* lost: *left_out*",
        "webhooks_app.repairs.Withdrawal.__init__ lost: unmatched_types at 8",
    ],
    "commands": [
        "webhooks_advance_sequences lost: --delivery-keys *",
        "webhooks_recover lost: --emitted *",
        "webhooks_withdraw lost: --emitted *",
    ],
    "settings": [
        "DEFER_MODEL_EVENTS was removed",
        "IMPLICIT_MODEL_EVENTS was removed",
        "KEEP_LATEST_RESPONSE was removed",
        "PIN_SNAPSHOT_ENDPOINTS was removed",
        "POLICY_PROTOCOLS was removed",
        "SUBJECTS_AS_OWNERS was removed",
    ],
    "tasks": ["webhooks_app.deliver was removed", "webhooks_app.run_jobs lost: accepts [12] arguments"],
    "urls": [
        "webhooks_app:attempt was removed",
        "webhooks_app:audit was removed",
        "webhooks_app:deliveries was removed",
        "webhooks_app:deliveries-retry was removed",
        "webhooks_app:delivery was removed",
        "webhooks_app:event was removed",
        "webhooks_app:event-types was removed",
        "webhooks_app:events was removed",
        "webhooks_app:events-batch was removed",
        "webhooks_app:job was removed",
        "webhooks_app:jobs was removed",
        "webhooks_app:webhook was removed",
        "webhooks_app:webhook-attempts was removed",
        "webhooks_app:webhook-deliveries was removed",
        "webhooks_app:webhook-missed was removed",
        "webhooks_app:webhook-recover was removed",
        "webhooks_app:webhook-rotate was removed",
        "webhooks_app:webhooks was removed",
        "webhooks_app:webhooks-health was removed",
        "webhooks_app:webhooks-match was removed",
    ],
}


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
