"""Installs django-webhook2 from PyPI into its own environment."""

from bench.processes import ROOT
from scripts import setup

VENV = ROOT / ".tools" / "django-webhook2"
PYTHON = str(VENV / "bin" / "python")


def install_peer() -> None:
    """Create or update the environment."""
    requirements = str(ROOT / "bench" / "peer" / "requirements.txt")
    try:
        setup.install_project(setup.make_venv(VENV), "-r", requirements, groups=())
    except SystemExit as error:
        raise RuntimeError(f"Could not install django-webhook2: {error}") from None
