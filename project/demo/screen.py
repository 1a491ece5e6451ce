"""Console output with a progress line that is updated in place on a terminal."""

import sys
import threading
from typing import TextIO


class Screen:
    """Thread-safe output. If the stream is not a terminal, only the final progress line is written."""

    def __init__(self, out: TextIO | None = None) -> None:
        self._out = out or sys.stdout
        self._terminal = self._out.isatty()
        self._lock = threading.Lock()
        self._progress = ""

    def write_line(self, text: str = "") -> None:
        """Write a line, above the progress line if there is one."""
        with self._lock:
            shown = self._progress if self._terminal else ""
            self._write(f"{self._erase() if shown else ''}{text}\n{shown}")

    def progress(self, text: str) -> None:
        """Update the progress line if its text has changed."""
        with self._lock:
            if text == self._progress:
                return
            if self._terminal:
                self._write(f"{self._erase()}{text}")
            self._progress = text

    def end_progress(self) -> None:
        """Finish the progress line, keeping its last text in the output."""
        with self._lock:
            if self._progress:
                self._write("\n" if self._terminal else f"{self._progress}\n")
            self._progress = ""

    def _erase(self) -> str:
        return "\r\033[2K"

    def _write(self, text: str) -> None:
        encoding = self._out.encoding or "ascii"
        self._out.write(text.encode(encoding, "replace").decode(encoding))
        self._out.flush()
