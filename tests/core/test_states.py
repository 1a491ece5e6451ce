"""The public values of delivery states and error codes."""

import json
import sqlite3
from contextlib import closing

from webhooks_app.core import states
from webhooks_app.core.states import ERRORS, FINAL_STATES, UNDELIVERED_STATES, State

PENDING, DELIVERED = State.PENDING, State.DELIVERED


def test_state_values_are_stable() -> None:
    assert [str(state) for state in State] == [
        "pending",
        "delivered",
        "failed_permanent",
        "exhausted",
        "expired",
        "window_exceeded",
        "dead_lettered",
        "cancelled",
    ]
    assert all(getattr(states, state.name) is state for state in State)


def test_final_and_undelivered_state_sets() -> None:
    assert set(State) - FINAL_STATES == {PENDING}
    assert {DELIVERED} == FINAL_STATES - UNDELIVERED_STATES


def test_a_state_is_a_plain_string_to_sql_and_json() -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        assert database.execute("SELECT ?", (State.EXPIRED,)).fetchone() == ("expired",)
    assert json.dumps(State.EXPIRED) == '"expired"'
    assert f"{State.EXPIRED}" == "expired"


def test_the_error_codes_are_the_documented_ones() -> None:
    documented = """timeout dns tls connect reset redirect status_4xx status_410 status_5xx ssrf_blocked
    invalid_url invalid_response secret_unavailable token_unavailable event_unavailable
    endpoint_disabled endpoint_deleted payload_too_large
    aborted_by_consumer failed_by_consumer worker_lost internal_error receipt_missing receipt_mismatch
    unauthorized target_missing throttled unavailable refused"""
    assert set(documented.split()) == ERRORS
