"""Google's Pub/Sub emulator, which accepts requests without a token and stores everything in memory."""

import shutil
from collections.abc import Sequence
from pathlib import Path

from scripts.servers.kafka import OptionalServerError
from scripts.servers.processes import Server, ask


def find_program() -> Path | None:
    """Return the emulator's own script. Starting it through `gcloud` could contact Google."""
    gcloud = shutil.which("gcloud")
    if gcloud is None or shutil.which("java") is None:
        return None
    program = Path(gcloud).resolve().parents[1] / "platform/pubsub-emulator/bin/cloud-pubsub-emulator"
    return program if program.exists() else None


class PubSubEmulator(Server):
    """The emulator on a free loopback port. Takes about 3 seconds to start."""

    name = "pubsub"
    start_seconds = 90.0

    def __init__(self) -> None:
        program = find_program()
        if program is None:
            raise OptionalServerError(
                "tests against the Pub/Sub emulator (opt in with Java and Google's package "
                "google-cloud-cli-pubsub-emulator)"
            )
        super().__init__()
        self.account = None  # Other users may be unable to read an installation in a home directory.
        self.program = program
        self.url = f"http://127.0.0.1:{self.port}"

    def command(self) -> Sequence[str]:
        return [str(self.program), "--host=127.0.0.1", f"--port={self.port}"]

    def ready(self) -> bool:
        return ask(self.port, b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").startswith(b"HTTP/1.")
