"""Distribute tests across processes so that slow tests start early and expensive fixtures are built once."""

import gc
from collections.abc import Iterator
from typing import Any

import pytest
from xdist.scheduler import LoadScopeScheduling
from xdist.workermanage import WorkerController

LONG = ("e2e", "wheel", "long")
# Each of these files runs in one process, because its tests share an expensive fixture or block each other.
# The xdist_group marker has no effect under pytest 9.2.
TOGETHER = (
    "tests/structure/test_wheel.py",
    "tests/structure/test_image.py",
    "tests/project/test_demo.py",
    "tests/tasks/test_without_broker.py",
    "tests/compat/",
    "tests/connect/test_grid.py",
    "tests/connect/transactions/",
    "tests/outages/",
    "tests/receivers/",
    "tests/transports/test_grid.py",
    "tests/ecosystem/",
    "tests/hosts/",
    "tests/mysql/",
    "tests/destinations/",
    "tests/topics/",
)
EARLY = 0.7  # The fraction of the run within which all slow tests start.
# Python's default is 700 or 2,000, which makes most collections visit objects that a test is still using.
ALLOCATIONS_PER_COLLECTION = 20_000


class Scheduler(LoadScopeScheduling):
    """Assigns one test at a time to the next idle process, starting with the grouped files."""

    def _split_scope(self, nodeid: str) -> str:
        path = nodeid.partition("::")[0]
        return path if path.startswith(TOGETHER) else nodeid

    def mark_test_complete(self, node: WorkerController, item_index: int, duration: float = 0) -> None:
        """Drop completed work units, which would otherwise be recounted after every test."""
        super().mark_test_complete(node, item_index, duration)
        work = self.assigned_work[node]
        scope = self._split_scope(self.registered_collections[node][item_index])
        if all(work[scope].values()):
            del work[scope]


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> Scheduler | None:
    """Replace xdist's own scheduler of this name."""
    return Scheduler(config, log) if config.getvalue("dist") == "loadgroup" else None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[object]:
    """Collect tests with garbage collection disabled, and exclude them from later collections."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(ALLOCATIONS_PER_COLLECTION)
        gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Spread out the slow tests, which mostly wait, so that they overlap with others."""
    is_long = [any(item.get_closest_marker(name) for name in LONG) for item in items]
    if any(is_long):
        long = [item for item, yes in zip(items, is_long, strict=True) if yes]
        items[:] = spread(long, [item for item, yes in zip(items, is_long, strict=True) if not yes])


def spread(few: list[Any], many: list[Any]) -> list[Any]:
    """Interleave the shorter list evenly into the first part of the longer one, preserving their order."""
    step = int(len(many) * EARLY / len(few))
    mixed: list[Any] = []
    for index, each in enumerate(few):
        mixed += [each, *many[index * step : (index + 1) * step]]
    return mixed + many[len(few) * step :]
