"""Replace a function of the `time` module for a test, but not for the app's background threads."""

import threading
import time


def replace_time_function(monkeypatch, name, replacement):
    """Make `time.<name>()` call `replacement` in the current thread only.

    The watchdog and publisher threads outlive the test that started them. They would otherwise use up a
    scripted clock's readings, or run a replacement's side effects.
    """
    original, thread = getattr(time, name), threading.current_thread()

    def dispatch(*args):
        return (replacement if threading.current_thread() is thread else original)(*args)

    monkeypatch.setattr(time, name, dispatch)
