"""Pin the latest releases of the dependencies in `constraints.txt`: `make update`."""

import subprocess
import sys
from pathlib import Path

from scripts.packages import INSTALL_TIMEOUT_SECONDS

ROOT = Path(__file__).resolve().parent.parent
HEADER = "# The latest releases that work together, for the tests and the image. `make update` renews them."
GROUPS = ("--group=test", "--group=lint", "--group=tansu")


def main() -> None:
    """Resolve every extra, the groups and the demo's requirements without today's pins."""
    lines = (ROOT / "requirements.txt").read_text().splitlines()
    command = [sys.executable, "-m", "uv", "pip", "compile", "--quiet", "--no-annotate", "--no-header"]
    pins = subprocess.check_output(
        [*command, "--python", sys.executable, "--all-extras", *GROUPS, "pyproject.toml", "-"],
        input="\n".join(line for line in lines if not line.startswith("-")),
        cwd=ROOT,
        text=True,
        timeout=INSTALL_TIMEOUT_SECONDS,
    )
    (ROOT / "constraints.txt").write_text(f"{HEADER}\n{pins}")


if __name__ == "__main__":
    main()
