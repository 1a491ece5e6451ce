"""The configuration that a test passes to its subprocesses as JSON in the E2E environment variable."""

import json
import os
from dataclasses import asdict, dataclass, field
from typing import Any

VARIABLE = "E2E"


@dataclass(slots=True)
class Choice:
    """`constants` maps "module:NAME" to a replacement value. `faults` is described in tuning.py."""

    database: str = "sqlite:///unused.sqlite3"
    broker: str = "memory://"
    port: int = 1
    debug: bool = False
    webhooks: dict[str, Any] = field(default_factory=dict)
    celery: dict[str, Any] = field(default_factory=dict)
    transport_options: dict[str, Any] = field(default_factory=dict)
    constants: dict[str, Any] = field(default_factory=dict)
    apps: list[str] = field(default_factory=list)
    prune_check_seconds: float | None = None
    faults: list[dict[str, Any]] = field(default_factory=list)

    def environment(self) -> dict[str, str]:
        """Return the environment for a process with this configuration."""
        return {
            **os.environ,
            VARIABLE: json.dumps(asdict(self)),
            "DJANGO_SETTINGS_MODULE": "tests.e2e.settings",
            "PYTHONUNBUFFERED": "1",
        }


def choice() -> Choice:
    """Return the configuration that was passed to this process."""
    return Choice(**json.loads(os.environ.get(VARIABLE, "{}")))
