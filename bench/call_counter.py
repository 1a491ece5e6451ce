"""Runs a management command and counts its calls: `python -m bench.call_counter FILE COMMAND [ARGUMENT ...]`.

On SIGUSR2, it writes the number of calls of each Python function, in all threads, to the file as JSON.
"""

import json
import signal
import sys
import threading
from collections import Counter
from pathlib import Path
from types import FrameType

from django.core.management import execute_from_command_line


def main() -> None:
    """Run the command that the arguments name."""
    path = Path(sys.argv[1])
    calls = Counter[tuple[str, str]]()

    def count_call(frame: FrameType, event: str, argument: object) -> None:
        calls[frame.f_globals.get("__name__", ""), frame.f_code.co_qualname] += 1

    def write_counts(number: int, frame: FrameType | None) -> None:
        counts = {f"{module}:{function}": count for (module, function), count in dict(calls).items()}
        unfinished = path.with_suffix(".part")
        unfinished.write_text(json.dumps(counts))
        unfinished.replace(path)

    signal.signal(signal.SIGUSR2, write_counts)
    # A trace function that returns None is called only when a function starts or a generator resumes.
    threading.settrace(count_call)
    sys.settrace(count_call)
    execute_from_command_line(["django", *sys.argv[2:]])


if __name__ == "__main__":
    main()
