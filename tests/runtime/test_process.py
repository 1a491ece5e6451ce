import gc
import os
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from tests.support.forking import run_in_child
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.runtime.cache import ExpiringCache, SharedLookups
from webhooks_app.runtime.logs import LogLimiter
from webhooks_app.runtime.process import PerProcess


@contextmanager
def blocked_thread(work):
    """Run `work(block)` in a thread, which stays inside `block()` until the context exits."""
    is_blocked = threading.Event()
    may_continue = threading.Event()

    def block():
        is_blocked.set()
        may_continue.wait()

    thread = threading.Thread(target=work, args=(block,))
    thread.start()
    try:
        assert is_blocked.wait(TIMEOUT_SECONDS)
        yield
    finally:
        may_continue.set()
        thread.join()


def test_concurrent_callers_get_the_same_instance():
    holder = PerProcess(lambda block: block() or object())
    with ThreadPoolExecutor(4) as pool:
        with blocked_thread(lambda block: holder.get(block=block)):
            futures = [pool.submit(holder.get, block=lambda: "a second instance") for _ in range(4)]
        assert {future.result() for future in futures} == {holder.present} != {"a second instance"}


def test_unusable_instance_is_replaced():
    holder = PerProcess(SimpleNamespace, is_usable=lambda instance: instance.is_alive)
    assert holder.present is None
    first = holder.get(is_alive=True)
    assert holder.get(is_alive=True) is first
    first.is_alive = False
    assert holder.get(is_alive=True).is_alive


@pytest.mark.parametrize("call_hooks", [True, False])
def test_child_creates_its_own_instance(call_hooks):
    holder = PerProcess(os.getpid)
    holder.get()
    result = run_in_child(lambda: (holder.present, holder.get() == os.getpid()), call_hooks=call_hooks)
    assert result == (None, True)
    assert holder.present == os.getpid()


def test_child_with_the_id_of_an_ancestor_creates_its_own_instance(monkeypatch):
    monkeypatch.setattr(os, "getpid", lambda: 7)
    holder = PerProcess(lambda: "parent")
    holder.get()
    assert run_in_child(lambda: holder.present) is None


def test_child_does_not_finalize_the_instance_of_its_parent():
    holder = PerProcess(threading.Event)
    reference = weakref.ref(holder.get())

    def replace():
        holder.get()
        holder.present = None
        gc.collect()
        return reference() is not None

    assert run_in_child(replace)


def test_fork_while_another_thread_creates_the_instance():
    holder = PerProcess(lambda block: block() or "parent")
    with blocked_thread(lambda block: holder.get(block=block)):
        assert run_in_child(lambda: holder.get(block=lambda: "child")) == "child"
    assert holder.present == "parent"


def test_fork_while_another_thread_holds_the_lock_of_a_cache():
    class SlowKey:
        def __init__(self, block):
            self.block = block

        def __hash__(self):
            self.block()
            return 0

    values = ExpiringCache(max_entries=10)
    values.set("key", "parent", 60)

    def use_cache():
        return values.get("key"), values.add("key", "child", 60)

    with blocked_thread(lambda block: values.set(SlowKey(block), "slow", 60)):
        assert run_in_child(use_cache) == (None, True)
    assert values.get("key") == "parent"


def test_child_neither_waits_for_the_lookups_of_its_parent_nor_shares_its_log_limits():
    lookups = SharedLookups(max_entries=10, abandon_seconds=60, max_running=1)
    limiter = LogLimiter()
    lookups.join("key")
    limiter.allow()
    assert run_in_child(lambda: (lookups.join("key")[1], limiter.allow())) == (True, True)
