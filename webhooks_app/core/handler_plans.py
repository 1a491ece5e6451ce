"""Decide which of a worker's handlers to call for an inbound event.

An event stores the names of the handlers that it expects. Those of a worker can differ, because the worker is
outdated or because a handler has been added, removed or renamed since.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

# The expected name of a handler whose real name was not recorded. Any handler satisfies it.
ANY_HANDLER: Final = ""


class HandlerPlan(NamedTuple):
    """What a worker can do for an event.

    Attributes:
        calls: The worker's name of each handler to call, and the name under which the call is recorded.
        expected: The names that the event expects from now on.
        is_complete: Every handler will have finished after these calls.
    """

    calls: dict[str, str]
    expected: list[str]
    is_complete: bool


def list_absent(expected: Sequence[str], available: Collection[str]) -> list[str]:
    """Return the expected handlers that a worker does not have under these names."""
    return [name for name in expected if name not in available and not (name == ANY_HANDLER and available)]


def plan_calls(expected: Sequence[str], available: Sequence[str], finished: Collection[str]) -> HandlerPlan:
    """Return the handlers that still have to be called, in the order of `available`.

    If as many names have been added as are absent, the handlers count as renamed. They keep their previous
    names in the event, so that a finished one is not called again.
    """
    if not available:
        return HandlerPlan({}, list(expected), is_complete=False)
    known = [name for name in expected if name != ANY_HANDLER]
    if shifted := _list_shifted(known, available, finished):
        others = [name for name in available if name in known and name not in shifted]
        return HandlerPlan({name: name for name in others if name not in finished}, known, is_complete=False)
    absent = list_absent(known, available)
    added = [name for name in available if name not in known]
    names = {name: name for name in available}
    is_complete = all(name in finished for name in absent)
    if len(added) == len(absent):
        names.update(zip(added, absent, strict=True))
        is_complete = True
    elif added and absent:
        # Any added handler could be an absent one, which has finished or which another worker will call.
        names = {name: name for name in available if name in known}
        is_complete = False
    else:
        known += added
    calls = {name: recorded for name, recorded in names.items() if recorded not in finished}
    return HandlerPlan(calls, known, is_complete)


def _list_shifted(known: Sequence[str], available: Sequence[str], finished: Collection[str]) -> list[str]:
    """Return the available names that can stand for another function in the event.

    Handlers that share a path, such as lambdas, are numbered. Adding or removing one renumbers the others.
    """
    known_counts, counts, finished_counts = (
        Counter(map(_get_path, names)) for names in (known, available, finished)
    )
    paths = {
        path
        for path, count in counts.items()
        if (finished_counts[path] and count > known_counts[path])
        or max(count, finished_counts[path]) < known_counts[path]
    }
    return [name for name in available if _get_path(name) in paths]


def _get_path(name: str) -> str:
    return name.partition("#")[0]
