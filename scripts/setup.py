"""Creates or updates `.venv` and `.tools`: `python3 -m scripts.setup [--demo]`.

With `--demo`, it installs only what the demo uses. A later run without that option adds the rest.

The Makefile runs this script before any dependency is installed, so it uses only the standard library.
"""

import hashlib
import importlib.util
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from scripts import packages

ROOT = Path(__file__).resolve().parent.parent
VENV = ROOT / ".venv"
WHEELS = ROOT / ".tools" / "wheels"
NODE = ROOT / "tests" / "node"
CONSTRAINTS = ["-c", str(ROOT / "constraints.txt")]
# The files that define the environment. The Makefile has the same list.
SOURCES = (
    "pyproject.toml",
    "requirements.txt",
    "constraints.txt",
    "tests/node/package-lock.json",
    "scripts/setup.py",
)
PIP = ["-m", "pip", "--disable-pip-version-check", "--quiet"]


def run(command: Sequence[str | Path], *, cwd: Path = ROOT) -> None:
    """Run a command silently. If it fails or takes too long, print the cause and exit."""
    arguments = [str(part) for part in command]
    try:
        result = subprocess.run(
            arguments,
            cwd=cwd,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=packages.INSTALL_TIMEOUT_SECONDS,
        )
    except subprocess.TimeoutExpired:
        sys.exit(packages.describe_timeout(" ".join(arguments)))
    if result.returncode:
        sys.exit(f"failed ({result.returncode}): {' '.join(arguments)}\n{result.stdout}")


def create_venv(folder: Path, python: str) -> None:
    """Create a virtual environment with pip. Debian's Python needs either its venv or its pip package."""
    has_ensurepip = python != sys.executable or importlib.util.find_spec("ensurepip") is not None
    package = f"python{sys.version_info.major}.{sys.version_info.minor}-venv"
    if not has_ensurepip and importlib.util.find_spec("pip") is not None:
        run([python, "-m", "venv", "--without-pip", folder])
        run([python, *PIP, "--python", folder, "install", "pip"])
    elif has_ensurepip or packages.install([package]):
        run([python, "-m", "venv", folder])
    else:
        sys.exit(1)


def make_venv(folder: Path, python: str = sys.executable) -> Path:
    """Create a virtual environment if it does not exist, and return its interpreter."""
    interpreter = folder / "bin" / "python"
    if not (interpreter.exists() and interpreter.with_name("pip").exists()):
        create_venv(folder, python)
    # `pip install --group` requires pip 25.1.
    run([interpreter, *PIP, "install", "--upgrade", "pip>=25.1"])
    return interpreter


def install_project(interpreter: Path, *requirements: str, groups: Sequence[str]) -> None:
    """Install the project and dependency groups. `requirements` can include pip options."""
    options = [argument for group in groups for argument in ("--group", group)]
    run([interpreter, *PIP, "install", *options, *requirements])


def fetch_wheels(interpreter: Path) -> None:
    """Fetch the wheels that the wheel test installs offline: run-time dependencies and setuptools."""
    project: dict[str, Any] = tomllib.loads((ROOT / "pyproject.toml").read_text())
    requirements = [*project["project"]["dependencies"], *project["build-system"]["requires"]]
    shutil.rmtree(WHEELS, ignore_errors=True)
    options = ["--only-binary", ":all:", "--dest", str(WHEELS), *CONSTRAINTS]
    run([interpreter, *PIP, "download", *options, *requirements])


def install_verifiers() -> None:
    """Install the official npm verifiers into tests/node if node and npm are available."""
    if not (shutil.which("node") and shutil.which("npm")):
        print("node or npm is missing: tests that use the npm verifiers will not run")
        return
    subcommand = "ci" if (NODE / "package-lock.json").exists() else "install"
    run(["npm", subcommand, "--silent", "--no-audit", "--no-fund", "--ignore-scripts"], cwd=NODE)


def digest() -> str:
    """Return a fingerprint of the inputs that define the environment."""
    parts = [(ROOT / name).read_bytes() for name in SOURCES]
    return hashlib.sha256(b"\0".join([sys.version.encode(), *parts])).hexdigest()


def is_current(stamp: Path) -> bool:
    """Return whether the setup that writes a stamp file has run with the current inputs."""
    return stamp.exists() and stamp.read_text() == digest()


def main(arguments: Sequence[str]) -> None:
    """Update the environment if it is out of date."""
    is_demo = "--demo" in arguments
    full_stamp = VENV / "webhooks-setup"
    stamp = VENV / "webhooks-demo-setup" if is_demo else full_stamp
    if not (is_current(stamp) or is_current(full_stamp)):
        started = time.monotonic()
        print(f"setting up .venv with Python {sys.version.split()[0]} (a minute the first time)", flush=True)
        interpreter = make_venv(VENV)
        if is_demo:
            install_project(interpreter, "-e", ".", *CONSTRAINTS, groups=("demo",))
        else:
            install_project(interpreter, "-r", "requirements.txt", groups=("test", "lint"))
            fetch_wheels(interpreter)
            install_verifiers()
        print(f"set up in {time.monotonic() - started:.0f} s", flush=True)
    stamp.write_text(digest())


if __name__ == "__main__":
    main(sys.argv[1:])
