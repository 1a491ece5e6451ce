"""Imitate a container's CPU quota."""

import os
import signal
import threading
import time
from contextlib import contextmanager, suppress


@contextmanager
def quarter_of_a_core(pids):
    """Stop the processes for 75 ms of every 100."""
    has_ended = threading.Event()

    def throttle():
        while not has_ended.is_set():
            for number, seconds in ((signal.SIGSTOP, 0.075), (signal.SIGCONT, 0.025)):
                for pid in pids:
                    with suppress(ProcessLookupError):
                        os.kill(pid, number)
                time.sleep(seconds)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
