"""Compare the results of a package's operations with those that the releases gave.

A result is one line of text, with the operation's events and the class of its exception.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import NamedTuple

from tests.compat.releases import RELEASES

DATA = Path(__file__).with_name("data")
# Earlier releases lack most arguments of `connect_model()`.
VERSIONS = list(RELEASES)[list(RELEASES).index("0.4.0") :]
# The names of `DEFAULT_VARIANTS` in `project/variants.py`.
VARIANTS = ("no options", "related", "only_if_changed", "condition and only_if_changed")
# Precedes an unexpected exception in a result. The later steps of that scenario did not run.
FAILED = "failed with"


class Operation(NamedTuple):
    """A step of a scenario in one variant. `scenario` has the form `Model.function`."""

    scenario: str
    variant: str
    step: str


Results = Mapping[Operation, str]


@dataclass(frozen=True)
class Difference:
    """The reason why some operations do not give a release's results. Each of them must differ.

    A reason never allows an arbitrary result. The result must be that of another release, or be in `now`.

    Attributes:
        steps: The names of the steps in each scenario.
        now: The events of each step, if no release gave them.
    """

    releases: Sequence[str]
    reason: str
    steps: Mapping[str, Sequence[str]]
    variants: Sequence[str] = VARIANTS
    now: Sequence[str] = ()

    def list_operations(self) -> list[Operation]:
        return [
            Operation(scenario, variant, step)
            for scenario, steps in self.steps.items()
            for variant, step in product(self.variants, steps)
        ]


def format_event(action: str, tenant: str | None, data: Mapping[str, object]) -> str:
    return f"{action} for {tenant} {json.loads(json.dumps(data, sort_keys=True))}"


def find_record(version: str, package: str) -> Path | None:
    """Return the file with a release's results. A release has its own only if they differ from the last."""
    paths = [DATA / earlier / f"{package}.json" for earlier in VERSIONS[: VERSIONS.index(version) + 1]]
    return next((path for path in reversed(paths) if path.exists()), None)


def write_record(version: str, package: str, results: Results) -> None:
    """Record the releases from the oldest to the newest, because a record can stand for later ones."""
    scenarios = {}
    for (scenario, variant, step), result in results.items():
        scenarios.setdefault(scenario, {}).setdefault(variant, {})[step] = result
    text = json.dumps(scenarios, indent=1) + "\n"
    path = DATA / version / f"{package}.json"
    path.unlink(missing_ok=True)
    previous = find_record(version, package)
    if previous is None or previous.read_text() != text:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def read_records(package: str) -> dict[str, Results]:
    """Return the results of each release."""
    return {
        version: {
            Operation(scenario, variant, step): result
            for scenario, variants in json.loads(find_record(version, package).read_text()).items()
            for variant, steps in variants.items()
            for step, result in steps.items()
        }
        for version in VERSIONS
    }


def compare(
    results: Results, records: Mapping[str, Results], differences: Sequence[Difference]
) -> Iterator[tuple[Operation, str]]:
    """Yield each operation that differs without a reason, or that has a reason but does not differ so."""
    for version, record in records.items():
        listed = [
            operation
            for difference in differences
            if version in difference.releases
            for operation in difference.list_operations()
        ]
        yield from _compare_with_release(results, version, record, listed)
    for difference in differences:
        for operation in difference.list_operations():
            if difference.now:
                allowed = ["; ".join(difference.now)]
            else:
                allowed = [record[operation] for record in records.values() if operation in record]
            if operation in results and results[operation] not in allowed:
                yield operation, f"Its reason allows only {allowed}, but it gives:\n    {results[operation]}"


def _compare_with_release(
    results: Results, version: str, record: Results, listed: Sequence[Operation]
) -> Iterator[tuple[Operation, str]]:
    failed_runs = {operation[:2] for operation, result in record.items() if FAILED in result}
    for operation in dict.fromkeys([*record, *results, *listed]):
        old = record.get(operation)
        new = results.get(operation)
        if operation in listed:
            if old is None or new is None or old == new:
                yield operation, f"It is listed as a difference from {version}, but is none."
        elif old is None:
            if operation[:2] not in failed_runs:
                yield operation, f"It is not recorded for {version}. Run `tests.ecosystem.regenerate`."
        elif new is None:
            yield operation, f"It is recorded for {version}, but did not run."
        elif old != new:
            yield operation, f"It differs from {version}.\n    was: {old}\n    is:  {new}"
