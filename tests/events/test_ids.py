"""Generated IDs are unique across threads and processes, and increase within a process."""

import os
import threading
import time
import uuid
from collections.abc import Callable
from typing import NoReturn

import pytest

from tests.support.clocks import replace_time_function
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.ids import attempt_id, parse_id
from webhooks_app.runtime import ids


def _write_and_exit(write: int, make: Callable[[], str]) -> NoReturn:
    status = 1
    try:
        with os.fdopen(write, "w") as out:
            out.write(make())
        status = 0
    finally:
        os._exit(status)


def _in_children(count: int, make: Callable[[], str]) -> list[str]:
    """Return the lines `make` gives in each of `count` forked children, run at the same time."""
    pipes = [os.pipe() for _ in range(count)]
    children = []
    for _, write in pipes:
        if (pid := os.fork()) == 0:
            _write_and_exit(write, make)
        os.close(write)
        children.append(pid)
    lines: list[str] = []
    for read, _ in pipes:
        with os.fdopen(read) as source:
            lines += source.read().split()
    assert [os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid in children] == [0] * count
    return lines


def test_ids_increase_and_are_unique() -> None:
    new_ids = [ids.new_id("evt") for _ in range(5000)]
    assert new_ids == sorted(new_ids)
    assert len(set(new_ids)) == 5000


def test_ids_increase_when_the_clock_stalls_or_steps_back(monkeypatch: pytest.MonkeyPatch) -> None:
    now = time.time_ns()
    steps = iter([now, now, now - 10**9, now - 10**9, now, now + 10**7])
    replace_time_function(monkeypatch, "time_ns", lambda: next(steps))
    new_ids = [ids.new_ulid_int() for _ in range(6)]
    assert new_ids == sorted(set(new_ids))


def test_ids_are_unique_across_threads_and_increase_in_each() -> None:
    results: list[list[int]] = []

    def work() -> None:
        results.append([ids.new_ulid_int() for _ in range(2000)])

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(timeout=TIMEOUT_SECONDS)
    assert len(results) == 4
    assert all(new_ids == sorted(new_ids) for new_ids in results)
    assert len({value for new_ids in results for value in new_ids}) == 8000


def test_forked_processes_share_no_id() -> None:
    first = ids.new_id("evt")
    new_ids = _in_children(4, lambda: "\n".join(ids.new_id("evt") for _ in range(5000)))
    assert len({first, *new_ids}) == 20_001


def test_forked_child_does_not_continue_the_parent_sequence(monkeypatch: pytest.MonkeyPatch) -> None:
    now = time.time_ns() + 10**9
    replace_time_function(monkeypatch, "time_ns", lambda: now)
    ids.new_ulid_int()
    new_ids = _in_children(3, lambda: ids.new_id("evt"))
    new_ids.append(ids.new_id("evt"))
    assert len(set(new_ids)) == 4
    assert len({text[:14] for text in new_ids}) == 1


def test_fork_while_the_lock_is_held_does_not_block_the_child() -> None:
    with ids._sequence.get()._lock:
        new_ids = _in_children(1, lambda: ids.new_id("evt"))
    assert len(new_ids) == 1


def test_an_id_carries_its_time() -> None:
    before = time.time_ns() // 1_000_000
    value = parse_id("whk", ids.new_id("whk"))
    assert value is not None
    assert before <= value >> 80 <= before + 60_000


def test_unknown_prefix_is_rejected() -> None:
    with pytest.raises(ValueError, match="prefix"):
        ids.new_id("order")


def test_tokens_are_far_apart_even_within_one_millisecond() -> None:
    tokens = [ids.new_lease_token() for _ in range(2000)]
    assert all(isinstance(token, uuid.UUID) for token in tokens)
    attempts = {attempt_id(token, pk) for token in tokens for pk in range(1, 6)}
    assert len(attempts) == 10_000
    assert abs(time.time_ns() // 1_000_000 - (tokens[-1].int >> 80)) < 60_000
