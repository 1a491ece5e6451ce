"""Run code in a forked child."""

import ctypes
import os
import pickle
import select
import signal
import sys
import time
import traceback
import warnings
from collections.abc import Callable
from typing import Any

from .timeouts import TIMEOUT_SECONDS


def _fork_without_hooks() -> int:
    """Keep other threads from requesting the GIL, because the child would wait forever to hand it over."""
    interval = sys.getswitchinterval()
    fork = ctypes.PyDLL(None).fork
    sys.setswitchinterval(1.0)
    try:
        time.sleep(2 * interval)
        return fork()
    finally:
        sys.setswitchinterval(interval)


def run_in_child(function: Callable[[], Any], *, call_hooks: bool = True) -> Any:
    """Return a function's result from a child process. Without `call_hooks`, fork as uWSGI does."""
    reader, writer = os.pipe()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # Python warns about forking with threads.
        child = os.fork() if call_hooks else _fork_without_hooks()
    if child == 0:  # pragma: no cover
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(int(TIMEOUT_SECONDS))
            with os.fdopen(writer, "wb") as pipe:
                pickle.dump(function(), pipe)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        if not select.select([pipe], [], [], TIMEOUT_SECONDS)[0]:  # The child may not have set its alarm.
            os.kill(child, signal.SIGKILL)
        result = pipe.read()
    os.waitpid(child, 0)
    assert result, "the child failed or was blocked"
    return pickle.loads(result)
