"""Compare the results of a package's operations with those that the previous release gave.

A result is one line of text, with the operation's events and the class of its exception.
"""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from tests.compat.releases import PREVIOUS_RELEASE

DATA = Path(__file__).with_name("data")
# Precedes an unexpected exception in a result. The later steps of that scenario did not run.
FAILED = "failed with"


class Operation(NamedTuple):
    """A step of a scenario in one variant. `scenario` has the form `Model.function`."""

    scenario: str
    variant: str
    step: str


Results = Mapping[Operation, str]


def format_event(action: str, tenant: str | None, data: Mapping[str, object]) -> str:
    return f"{action} for {tenant} {json.loads(json.dumps(data, sort_keys=True))}"


def write_record(package: str, results: Results) -> None:
    scenarios = {}
    for (scenario, variant, step), result in results.items():
        scenarios.setdefault(scenario, {}).setdefault(variant, {})[step] = result
    path = DATA / PREVIOUS_RELEASE / f"{package}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(scenarios, indent=1) + "\n")


def read_record(package: str) -> Results:
    return _flatten(json.loads((DATA / PREVIOUS_RELEASE / f"{package}.json").read_text()))


def _flatten(scenarios: Mapping[str, Mapping[str, Mapping[str, str]]]) -> Results:
    return {
        Operation(scenario, variant, step): result
        for scenario, variants in scenarios.items()
        for variant, steps in variants.items()
        for step, result in steps.items()
    }


# The operations that deliberately differ from the previous release, with their new results and the reason, by
# package. Recording the next release empties the file.
CHANGED: dict[str, Results] = {
    package: _flatten(changes["scenarios"])
    for package, changes in json.loads(Path(__file__).with_name("changed.json").read_text()).items()
}


def compare(results: Results, record: Results, changed: Results) -> Iterator[tuple[Operation, str]]:
    """Yield each operation whose result is not the one in `changed`, or else the recorded one."""
    expected = {**record, **changed}
    for operation in {**expected, **results}:
        if operation not in expected:
            yield operation, "It is not recorded. Run `tests.ecosystem.regenerate`."
        elif operation not in results:
            yield operation, "It is recorded, but did not run."
        elif expected[operation] != results[operation]:
            yield (
                operation,
                f"It differs.\n    expected: {expected[operation]}\n    got: {results[operation]}",
            )
        elif operation in changed and changed[operation] == record.get(operation):
            yield operation, f"It is in CHANGED, but does not differ from {PREVIOUS_RELEASE}."
