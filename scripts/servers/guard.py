"""Stops a server when the process that started it exits: `guard.py PID FOLDER`."""

import contextlib
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from scripts.servers.processes import signal_tree


def main(pid: int, folder: Path) -> None:
    """Wait for stdin to close, then clean up. The input "done" means that the server already stopped."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    if os.read(0, 16) == b"done":
        return
    with contextlib.suppress(ProcessLookupError):
        signal_tree(pid, signal.SIGKILL)
    if folder.parent == Path(tempfile.gettempdir()):
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main(int(sys.argv[1]), Path(sys.argv[2]))
