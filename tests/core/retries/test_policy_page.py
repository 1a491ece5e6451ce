"""The presets, bounds, states and examples in the policy reference match the code."""

import json
import re
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import Any

from webhooks_app.actions.deliveries.replay_selection import STATUSES
from webhooks_app.core.retries.overrides import (
    BOUND_LIMITS,
    DEFAULT_BOUNDS,
    DEFAULTS,
    OVERRIDES,
    Bounds,
    apply_overrides,
    build_custom_policy,
)
from webhooks_app.core.retries.policies import PRESETS, AutoDisable, Breaker, Policy
from webhooks_app.core.states import FAILED_STATES, FINAL_STATES
from webhooks_app.models import EndpointState

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "policies.md"
UNITS = ((86_400, "d"), (3600, "h"), (60, "min"))
# fmt: off
TIMES = {
    "waits", "max_wait", "window", "time_to_live", "connect_timeout", "total_timeout", "span",
    "start_within", "start_span", "open_seconds", "probe_seconds",
    "max_window", "min_wait", "min_probe_wait", "min_timeout", "max_total_timeout",
}
# fmt: on
PARTS = {"auto_disable": AutoDisable, "breaker": Breaker}


def duration(seconds: float) -> str:
    for unit, name in UNITS:
        if seconds >= unit and round(seconds / unit, 1) == seconds / unit:
            return f"{seconds / unit:g} {name}"
    return f"{seconds:g} s"


def statuses(values: frozenset[int]) -> str:
    """Format statuses as ranges: `408, 500–599`."""
    ends = sorted(status for status in values if status + 1 not in values)
    starts = sorted(status for status in values if status - 1 not in values)
    return ", ".join(
        str(start) if start == end else f"{start}–{end}" for start, end in zip(starts, ends, strict=True)
    )


def cell(name: str, value: Any) -> str:
    if value is None or value == ():
        return "–"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, frozenset):
        return statuses(value)
    if isinstance(value, tuple):
        return ", ".join(cell(name, each) for each in value)
    if name in TIMES:
        return duration(value)
    return f"`{value}`" if isinstance(value, str) else f"{value:.12g}"


def rows() -> Iterator[list[str]]:
    """Yield the expected rows of the presets table."""
    for field in fields(Policy):
        if field.name == "name":
            continue
        values = [getattr(policy, field.name) for policy in PRESETS.values()]
        if field.name not in PARTS:
            yield [f"`{field.name}`", *(cell(field.name, value) for value in values)]
            continue
        yield [f"`{field.name}`", *("no" if value is None else "yes" for value in values)]
        for part in fields(PARTS[field.name]):
            inner = [getattr(value, part.name, None) for value in values]
            yield [f"`{field.name}/{part.name}`", *(cell(part.name, value) for value in inner)]


def table(heading: str) -> list[list[str]]:
    section = PAGE.read_text("utf-8").partition(f"# {heading}\n")[2].partition("\n#")[0]
    lines = [line for line in section.splitlines() if line.startswith("|")]
    return [[text.strip() for text in line.strip("|").split("|")] for line in lines[2:]]


def read_names(heading: str) -> list[str]:
    """Return the first column of a section's table."""
    return [row[0].strip("`") for row in table(heading)]


def test_every_field_of_every_preset() -> None:
    assert table("Presets") == list(rows())


def test_every_field_is_explained_outside_the_tables() -> None:
    prose = re.sub(r"(?m)^\|.*", "", PAGE.read_text("utf-8"))
    names = {name.rpartition("/")[2] for name in read_names("Presets")} - set(DEFAULTS)
    assert names <= set(re.findall(r"`(\w+)`", prose))


def test_final_states_end_with_the_five_failed_states() -> None:
    states = read_names("Final states")
    assert sorted(states) == sorted(FINAL_STATES)
    assert sorted(states[-5:]) == FAILED_STATES


def test_every_replay_status() -> None:
    assert read_names("Replay statuses") == list(STATUSES)


def test_every_reason_for_disabling() -> None:
    assert sorted(read_names("Disabled endpoints")) == sorted(EndpointState.DisabledReason.values)


def test_the_columns_are_the_presets() -> None:
    head = next(line for line in PAGE.read_text("utf-8").splitlines() if line.startswith("| Field"))
    assert [text.strip(" `") for text in head.strip("|").split("|")][1:] == list(PRESETS)


def test_every_bound() -> None:
    expected = [
        [
            f"`{field.name}`",
            cell(field.name, getattr(DEFAULT_BOUNDS, field.name)),
            " to ".join(cell(field.name, limit) for limit in BOUND_LIMITS[field.name]),
        ]
        for field in fields(Bounds)
        if field.name != "configured"
    ]
    assert [row[:3] for row in table("Bounds")] == expected


def test_override_example_is_valid_for_every_preset() -> None:
    overrides = json.loads(re.search(r"```json\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)[1])
    for policy in PRESETS.values():
        assert apply_overrides(policy, overrides).auto_disable is None


def test_custom_policy_example_is_valid() -> None:
    example = re.search(r"```python\nWEBHOOKS = (.*?)```", PAGE.read_text("utf-8"), re.DOTALL)[1]
    settings = eval(example)
    policies = {
        name: build_custom_policy(name, definition, PRESETS)
        for name, definition in settings["POLICIES"].items()
    }
    assert settings["DEFAULT_POLICY"] in policies


def test_every_field_may_be_changed_or_is_a_default_of_new_endpoints() -> None:
    known = {field.name for field in fields(Policy)} - {"name", *PARTS}
    assert {*OVERRIDES, *DEFAULTS} == known
    assert all(name.startswith("default_") for name in DEFAULTS)
