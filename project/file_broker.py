"""A version of Celery's `filesystem://` broker that is safe for several processes.

Kombu writes each message under its final name, so a worker can read a partial file and crash. Use this broker
for development only.
"""

import os
import time
import uuid
from pathlib import Path
from typing import Any

from kombu.transport import TRANSPORT_ALIASES, filesystem
from kombu.utils.json import dumps


class Channel(filesystem.Channel):
    """Writes atomically."""

    def _put(self, queue: str, payload: Any, **kwargs: Any) -> None:
        """Write the message to a temporary name, then rename it."""
        final = Path(self.data_folder_out) / f"{time.monotonic_ns():020}_{uuid.uuid4()}.{queue}.msg"
        hidden = final.with_suffix(".part")
        hidden.write_text(dumps(payload))
        os.replace(hidden, final)

    def get_table(self, exchange: str) -> list[Any]:
        """Return an exchange's bindings, or an empty list while its file is being created."""
        try:
            return list(super().get_table(exchange))
        except ValueError:
            return []


class Transport(filesystem.Transport):
    """The filesystem transport with atomic writes."""

    Channel = Channel


def install() -> None:
    """Use this transport for `filesystem://` URLs in the current process."""
    TRANSPORT_ALIASES["filesystem"] = f"{__name__}:Transport"
