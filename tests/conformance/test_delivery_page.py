"""The states, error codes and diagrams on the delivery guarantees page match the code."""

import re
from pathlib import Path

from tests.support.state_transitions import ALLOWED_TRANSITIONS
from webhooks_app.core.matching.subscriptions import ORDERINGS
from webhooks_app.core.retries.breaker import CLOSED, HALF_OPEN, OPEN
from webhooks_app.core.states import ERRORS, State

PAGE = (Path(__file__).parents[2] / "docs" / "explanation" / "deliveries.md").read_text("utf-8")
STATES = {str(state) for state in State}
DELIVERY_TRANSITIONS, BREAKER_TRANSITIONS = (
    set(re.findall(r"(\w+) --> (\w+)", diagram)) for diagram in re.findall(r"(?s)```mermaid(.*?)```", PAGE)
)


def read_column(header: str) -> set[str]:
    """Return the values in backticks from the table column with this header."""
    for table in re.findall(r"(?m)(?:^\|.*\n)+", PAGE):
        headers, *rows = ([cell.strip() for cell in line.split("|")] for line in table.splitlines())
        if header in headers:
            return {value for row in rows for value in re.findall(r"`(.+?)`", row[headers.index(header)])}
    raise AssertionError(f"The page has no column named {header}.")


def test_delivery_diagram_shows_every_state_and_only_valid_transitions():
    assert all(new in ALLOWED_TRANSITIONS[old] for old, new in DELIVERY_TRANSITIONS)
    for state in STATES:
        assert {("pending", state), (state, "pending")} <= DELIVERY_TRANSITIONS


def test_circuit_breaker_diagram_shows_every_transition():
    assert {(CLOSED, OPEN), (OPEN, HALF_OPEN), (HALF_OPEN, CLOSED), (HALF_OPEN, OPEN)} == BREAKER_TRANSITIONS


def test_documented_error_codes_exist():
    assert {"timeout", "dns", "connect", "tls", "worker_lost"} <= read_column("Error code") <= ERRORS


def test_table_lists_every_ordering():
    assert read_column("`ordering`") == set(ORDERINGS)
