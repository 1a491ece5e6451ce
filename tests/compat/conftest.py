"""Fixtures of the compatibility tests."""

import subprocess
from pathlib import Path

import pytest

from .releases import PREVIOUS_RELEASE, extract_release


@pytest.fixture(scope="session")
def previous_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the `webhooks_app` package of the previous release."""
    directory = tmp_path_factory.mktemp("release")
    try:
        extract_release(PREVIOUS_RELEASE, directory)
    except subprocess.CalledProcessError:
        pytest.skip(f"not run, optional: the git history does not include version {PREVIOUS_RELEASE}")
    return directory
