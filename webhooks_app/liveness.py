"""The liveness check: `python -m webhooks_app.liveness`. It uses neither Django nor the database.

Each worker process keeps a file in WEBHOOKS_LIVENESS_DIR. The file's modification time is when the process's
delivery loop was last active. The process holds a lock on the file, so the check can recognize the files of
killed processes even after their process IDs have been reused.
"""

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

DIRECTORY_VARIABLE: Final = "WEBHOOKS_LIVENESS_DIR"
# One iteration of the loop can wait for the deadlines of several database connections.
DEFAULT_MAX_AGE_SECONDS: Final = 180.0
_SUFFIX: Final = ".webhooks-liveness"
# The age of such a file is ignored, because its process has no delivery loop.
_NO_LOOP_SUFFIX: Final = f".no-loop{_SUFFIX}"
_WINDOWS_MESSAGE: Final = f"The liveness check does not work on Windows. Unset {DIRECTORY_VARIABLE}."


class LivenessFile:
    """The file of this process. It does nothing unless WEBHOOKS_LIVENESS_DIR is set."""

    def __init__(self, *, has_loop: bool = True) -> None:
        self._suffix = _SUFFIX if has_loop else _NO_LOOP_SUFFIX
        self._directory = os.environ.get(DIRECTORY_VARIABLE)
        self._descriptor: int | None = None
        self._path = ""

    def update(self, *, inactive_seconds: float) -> None:
        """Record how long ago the loop was last active.

        Raises:
            OSError: The directory is not writable, or the system is Windows.
        """
        if not self._directory:
            return
        if not (self._path and Path(self._path).exists()):
            self._create(Path(self._directory))
        active_at = time.time() - inactive_seconds
        os.utime(self._path, (active_at, active_at))

    def remove(self) -> None:
        """Delete the file and release its lock."""
        if self._descriptor is not None:
            with suppress(OSError):
                Path(self._path).unlink()
            os.close(self._descriptor)
        self._descriptor = None
        self._path = ""

    def _create(self, directory: Path) -> None:
        if sys.platform == "win32":
            raise OSError(_WINDOWS_MESSAGE)
        self.remove()
        directory.mkdir(parents=True, exist_ok=True)
        for path in directory.glob(f"*{_SUFFIX}"):
            # This can also delete a file that is not locked yet. Its process then creates another one.
            with suppress(OSError):
                if not _is_locked(path):
                    path.unlink()
        self._descriptor, self._path = tempfile.mkstemp(self._suffix, f"{os.getpid()}-", directory)
        os.lockf(self._descriptor, os.F_LOCK, 0)  # Forked processes do not inherit this kind of lock.
        os.fchmod(self._descriptor, 0o644)  # The check may run as another user.


def _is_locked(path: Path) -> bool:
    """Return whether another process holds the file's lock."""
    with path.open("rb") as file:
        try:
            os.lockf(file.fileno(), os.F_TEST, 0)
        except BlockingIOError, PermissionError:
            return True
    return False


def _find_problems(directory: Path, max_age_seconds: float) -> list[str]:
    ages = {}
    for path in directory.glob(f"*{_SUFFIX}"):
        with suppress(FileNotFoundError):  # The process has just exited.
            if _is_locked(path):
                has_loop = not path.name.endswith(_NO_LOOP_SUFFIX)
                ages[path.name.partition("-")[0]] = time.time() - path.stat().st_mtime if has_loop else 0.0
    if not ages:
        return [f"No running worker has a file in {directory}. Check that the worker can write there."]
    return [
        f"The delivery loop of process {pid} has been stuck for {age:.0f} s. See the worker's log."
        for pid, age in sorted(ages.items())
        if age > max_age_seconds
    ]


def _parse_seconds(text: str) -> float:
    with suppress(ValueError):
        if 0 < float(text) < float("inf"):
            return float(text)
    raise argparse.ArgumentTypeError(f"{text!r} is not a positive number of seconds")


def main(arguments: Sequence[str] | None = None) -> None:
    """Exit with status 1 and a message if a delivery loop is stuck or no worker is running."""
    parser = argparse.ArgumentParser(
        prog="python -m webhooks_app.liveness",
        description=f"Check the worker processes that write to {DIRECTORY_VARIABLE}.",
    )
    parser.add_argument(
        "--max-age",
        type=_parse_seconds,
        default=DEFAULT_MAX_AGE_SECONDS,
        metavar="SECONDS",
        help="Fail if a delivery loop has been inactive for longer than this. Default: %(default).0f.",
    )
    options = parser.parse_args(arguments)
    if sys.platform == "win32":
        sys.exit(_WINDOWS_MESSAGE)
    directory = os.environ.get(DIRECTORY_VARIABLE)
    if not directory:
        sys.exit(f"Set {DIRECTORY_VARIABLE} to the same directory for the worker and for this check.")
    if problems := _find_problems(Path(directory), options.max_age):
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
