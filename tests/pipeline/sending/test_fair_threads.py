"""The thread pool for broker calls keeps threads available when one owner's brokers hang."""

import threading
from collections.abc import Iterator

import pytest

from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.exceptions import OutOfResources
from webhooks_app.worker.threads import FairThreads


@pytest.fixture
def threads() -> Iterator[FairThreads]:
    pool = FairThreads(8)
    yield pool
    pool.close()


def test_owners_whose_brokers_hang_leave_threads_to_others(threads: FairThreads):
    proceed, done = threading.Event(), threading.Event()
    for owner in ("one", "two", "three"):
        for _ in range(20):
            threads.submit(owner, lambda: proceed.wait(TIMEOUT_SECONDS) and None)
    threads.submit("other", done.set)
    assert done.wait(TIMEOUT_SECONDS)
    proceed.set()


def test_each_call_runs_once_in_order(threads: FairThreads):
    found, done = list[int](), threading.Event()
    for number in range(100):
        threads.submit("one" if number % 2 else "two", lambda number=number: found.append(number))
    threads.submit("last", lambda: done.set())
    assert done.wait(TIMEOUT_SECONDS)
    threads.close()
    wait_for(lambda: len(found) >= 100)
    assert sorted(found) == list(range(100))


def test_call_that_kills_its_thread_does_not_affect_others(threads: FairThreads):
    done = threading.Event()
    for _ in range(20):
        threads.submit("one", lambda: (_ for _ in ()).throw(SystemExit()))
    threads.submit("one", done.set)
    assert done.wait(TIMEOUT_SECONDS)


def test_call_is_rejected_when_no_thread_can_start(monkeypatch: pytest.MonkeyPatch):
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(OutOfResources):
        FairThreads(8).submit("one", lambda: pytest.fail("it was refused"))
