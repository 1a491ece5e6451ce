"""One simulated time for the database clock, Django's clock and the workers' monotonic clock."""

import sys
import time
from datetime import timedelta

from django.utils import timezone

from tests.conformance.conftest import Still
from webhooks_app.db import transactions

# The modules whose timers and caches follow the simulated time.
TIMED_MODULES = (
    "webhooks_app.destinations.lookups",
    "webhooks_app.destinations.references",
    "webhooks_app.pipeline.",
    "webhooks_app.runtime.cache",
    "webhooks_app.worker.loop",
    "webhooks_app.worker.recorder",
    "webhooks_app.worker.schedule",
    "webhooks_app.worker.throttle",
)
# These modules keep a time for the life of the process, so a simulated time would affect later tests.
UNTIMED_MODULES = ("webhooks_app.pipeline.reporting.announce", "webhooks_app.pipeline.reporting.spans")
# Later than any machine's real monotonic clock, with which a batch's simulated deadline is compared.
MONOTONIC_START = 100_000_000.0


class WeekClock(Still):
    """Starts at the next midnight by default, and moves only when it is advanced."""

    def __init__(self, start=None):
        super().__init__()
        midnight = timezone.now().replace(hour=0, minute=0, second=0, microsecond=0) + timedelta(days=1)
        self.start = start or midnight
        self(self.start)

    def now(self):
        return self.start + self.ahead

    def monotonic(self):
        return MONOTONIC_START + self.ahead.total_seconds()

    def install(self, monkeypatch):
        """Make the app read this clock. Call this after the worker's modules have been imported."""
        monkeypatch.setattr(transactions, "translate", self)
        monkeypatch.setattr(timezone, "now", self.now)
        for name, module in list(sys.modules.items()):
            if name.startswith(TIMED_MODULES) and name not in UNTIMED_MODULES:
                if getattr(module, "time", None) is time:
                    monkeypatch.setattr(module, "time", _TimeModule(self))
                if getattr(module, "monotonic", None) is time.monotonic:
                    monkeypatch.setattr(module, "monotonic", self.monotonic)


class _TimeModule:
    """The `time` module with a simulated `monotonic()`."""

    def __init__(self, clock):
        self.monotonic = clock.monotonic

    def __getattr__(self, name):
        return getattr(time, name)
