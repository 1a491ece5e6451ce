"""Install the packages in an environment of their own, and run the project there."""

import os
import subprocess
import sys
from pathlib import Path

from tests.hosts.host import ROOT, uv
from tests.support.databases import made

FOLDER = ROOT / "build" / "ecosystem"
REQUIREMENTS = Path(__file__).with_name("requirements.txt")


def install_packages() -> Path:
    """Create or update the environment, and return its interpreter. It is kept to reuse its bytecode."""
    python = FOLDER / f"python{sys.version_info.major}.{sys.version_info.minor}" / "bin" / "python"
    if not python.exists():
        uv("venv", "--clear", "--python", sys.executable, python.parents[1], cwd=ROOT)
    requirements = ["-r", "pyproject.toml", "--extra", "postgres", "--extra", "schemas", "-r", REQUIREMENTS]
    uv("pip", "install", "--python", python, "-c", "constraints.txt", *requirements, cwd=ROOT)
    return python


def check_package(
    python: Path, package: str, server_url: str, *options: str, source: Path = ROOT, release: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run a package's cases against the app in the directory `source`. The output lists the faults.

    If `release` names the version in that directory, its results are recorded instead of checked.
    """
    with made(server_url) as database_url:
        environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "DJANGO_SETTINGS_MODULE": "tests.ecosystem.project.settings",
            "DATABASE_URL": database_url,
            "PACKAGE": package,
            "PYTHONPATH": str(ROOT),
            "RELEASE": release,
        }
        return subprocess.run(
            [python, "-m", "tests.ecosystem.project", *options],
            cwd=source,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=900,
            check=False,
        )
