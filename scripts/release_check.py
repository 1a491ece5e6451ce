"""Run every test, or some parts of the release check: `python -m scripts.release_check [PART ...]`."""

import os
import subprocess
import sys
import time
from collections.abc import Sequence

from scripts.suites import PARTS, ROOT

# The arguments of `python -m` for each part.
COMMANDS = {
    **{name: ("scripts.test", f"--part={name}") for name in PARTS},
    "postgresql": ("scripts.postgresql",),
}


def main(names: Sequence[str]) -> int:
    """Run the parts, even after one has failed, and return the exit code."""
    if unknown := [name for name in names if name not in COMMANDS]:
        print(f"Unknown part {unknown[0]!r}. The parts are: {' '.join(COMMANDS)}", file=sys.stderr)
        return 2
    # A missing server or browser is a failure instead of a skip.
    environment = {**os.environ, "CI": "true"}
    summary = []
    has_failed = False
    for name in names or COMMANDS:
        print(f"=== {name} ===", flush=True)
        started = time.monotonic()
        command = [sys.executable, "-m", *COMMANDS[name]]
        code = subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode
        has_failed |= code != 0
        summary.append(f"{name}: {'FAILED' if code else 'ok'}, {time.monotonic() - started:.0f} s")
    print("=== release check ===", *summary, sep="\n", flush=True)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
