"""Overrides constants and injects faults in the subprocesses of end-to-end tests.

A fault is a dict with these keys:
    at     The function to wrap, as "module:attribute". Name the module that looks it up.
    when   Whether to trigger "before" or "after" the call.
    nth    The call to trigger on, counted from 1 in each process.
    do     "kill", "kill_parent", "stop" (SIGSTOP), "sleep SECONDS" or "raise".
    match  Text that the repr of the arguments must contain.
    flag   The path for marker files. One is created each time the fault triggers.
    times  The maximum number of triggers, counted by marker files. Defaults to 1.
"""

import functools
import importlib
import itertools
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

from tests.e2e.choice import Choice

Function = Callable[..., Any]


class FaultError(RuntimeError):
    """Raised by a fault whose action is "raise"."""


class ImportLog:
    """A finder that only notes each module that one of the app's threads imports."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def find_spec(self, name: str, *_: object) -> None:
        if threading.current_thread().name.startswith("webhooks"):
            with self._path.open("a") as log:
                log.write(f"{name}\n")


def apply(chosen: Choice) -> None:
    """Set constants and faults in this process."""
    if path := os.environ.get("IMPORT_LOG"):
        sys.meta_path.insert(0, ImportLog(Path(path)))
    for dotted_path, value in chosen.constants.items():
        module, name = _place(dotted_path)
        old = getattr(module, name)
        setattr(module, name, timedelta(seconds=value) if isinstance(old, timedelta) else value)
    for fault in chosen.faults:
        module, name = _place(fault["at"])
        setattr(module, name, _wrapped(getattr(module, name), **fault))


def _place(text: str) -> tuple[Any, str]:
    path, _, name = text.partition(":")
    owner: Any = importlib.import_module(path)
    *classes, attribute = name.split(".")
    for each in classes:
        owner = getattr(owner, each)
    getattr(owner, attribute)
    return owner, attribute


def _wrapped(
    function: Function,
    *,
    at: str,
    when: str,
    do: str,
    flag: str,
    nth: int = 1,
    times: int = 1,
    match: str = "",
) -> Function:
    calls = itertools.count(1)

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        strikes = match in repr(args) and next(calls) >= nth
        if strikes and when == "before":
            _strike(do, flag, times)
        result = function(*args, **kwargs)
        if strikes and when == "after":
            _strike(do, flag, times)
        return result

    return wrapper


def _strike(do: str, flag: str, times: int) -> None:
    if not any(_claim(Path(f"{flag}.{dotted_path}")) for dotted_path in range(times)):
        return
    if do == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    elif do == "kill_parent":
        os.kill(os.getppid(), signal.SIGKILL)
    elif do == "stop":
        os.kill(os.getpid(), signal.SIGSTOP)
    elif do.startswith("sleep "):
        time.sleep(float(do.removeprefix("sleep ")))
    else:
        raise FaultError(do)


def _claim(path: Path) -> bool:
    """Create a marker file that contains the process ID. Return False if it already exists."""
    try:
        with path.open("x") as out:
            out.write(str(os.getpid()))
    except FileExistsError:
        return False
    return True
