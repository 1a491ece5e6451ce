"""The scenario gives the results that each release gave. Added fields pass, and other differences fail."""

import json
from functools import reduce

import pytest

from .differences import DIFFERENCES
from .releases import DATA, RELEASES, run_steps
from .scenario.registry import STEPS, list_steps

RECORDS = {version: json.loads((DATA / version / "behavior.json").read_text()) for version in RELEASES}
RESTORED = [difference for difference in DIFFERENCES if difference.restored_by]


def compare(old, new, path):
    """Yield the path and a description of each recorded value that is missing or different in `new`."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            yield from compare(value, new.get(key, "<missing>"), f"{path}/{key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, values in enumerate(zip(old, new, strict=True)):
            yield from compare(*values, f"{path}/{index}")
    elif type(old) is not type(new) or old != new:
        yield path, f"was {old!r}, is {new!r}"


def for_each_release(differences):
    return [
        pytest.param(version, difference, id=f"{version}-{difference.path}")
        for difference in differences
        for version in difference.releases
    ]


@pytest.fixture(scope="module")
def results():
    """Return the results of each step, and the results with the restoring settings of each difference."""
    runs = [(step, {}) for step in STEPS] + [(entry.step, entry.restored_by) for entry in RESTORED]
    observed = iter(run_steps(runs))
    return {step: next(observed) for step in STEPS}, {entry.path: next(observed) for entry in RESTORED}


def find_changes(results, version, step):
    return dict(compare(RECORDS[version][step], results[0][step], step))


@pytest.mark.parametrize(
    ("version", "step"), [(name, step) for name in RELEASES for step in list_steps(name)]
)
def test_step_gives_the_recorded_results(results, version, step):
    listed = [difference for difference in DIFFERENCES if version in difference.releases]
    unexpected = [
        f"{path} {change}"
        for path, change in find_changes(results, version, step).items()
        if not any(difference.covers(path) for difference in listed)
    ]
    assert not unexpected, "\n".join(unexpected)


@pytest.mark.parametrize(("version", "difference"), for_each_release(DIFFERENCES))
def test_listed_difference_exists_and_has_its_reason(results, version, difference):
    assert any(map(difference.covers, find_changes(results, version, difference.step)))
    assert bool(difference.corrects) != bool(difference.restored_by)
    if difference.corrects:
        assert reduce(dict.get, difference.path.split("/"), results[0]) == difference.now
    else:
        assert not dict(compare(RECORDS[version][difference.step], results[1][difference.path], ""))


@pytest.mark.parametrize(
    ("new", "paths"),
    [
        ({"a": [{"b": 1, "added": 2}], "added": 3}, []),
        ({"a": [{"b": True}]}, ["/a/0/b"]),
        ({"a": [{}]}, ["/a/0/b"]),
        ({"a": [{"b": 1}, {"b": 1}]}, ["/a"]),
    ],
)
def test_comparison_ignores_only_added_keys(new, paths):
    assert list(dict(compare({"a": [{"b": 1}]}, new, ""))) == paths
