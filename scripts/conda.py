"""Install programs from conda-forge, if micromamba is available."""

import subprocess
from pathlib import Path

from scripts.packages import INSTALL_TIMEOUT_SECONDS


def succeeds(*command: str | Path) -> bool:
    """Run a step of an installation, and return whether it succeeded in time."""
    try:
        result = subprocess.run(command, timeout=INSTALL_TIMEOUT_SECONDS)
    except OSError, subprocess.TimeoutExpired:
        return False
    return result.returncode == 0


def install_from_conda_forge(prefix: Path, package: str) -> bool:
    """Install a package in a new folder with micromamba, and return whether that succeeded."""
    options = ("--quiet", "--yes", "--override-channels", "--channel", "conda-forge")
    return succeeds("micromamba", "create", *options, "--prefix", prefix, package)
