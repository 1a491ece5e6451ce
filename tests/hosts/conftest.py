"""Fixtures that the host projects share."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path

import pytest

from .host import ROOT, uv

collect_ignore = ["projects"]
pytest.register_assert_rewrite("tests.hosts.scenarios")


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel from a copy, because setuptools leaves files in the source directory."""
    if find_spec("uv") is None:
        pytest.skip("not run: the host projects need uv (make setup installs it)")
    folder = tmp_path_factory.mktemp("wheel")
    shutil.copytree(
        ROOT / "webhooks_app", folder / "webhooks_app", ignore=shutil.ignore_patterns("__pycache__")
    )
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    uv("build", "--wheel", cwd=folder)
    (built,) = folder.glob("dist/*.whl")
    return built


@pytest.fixture(scope="module")
def stack() -> Iterator[ExitStack]:
    """Stop a project's servers and drop its databases after its last test."""
    with ExitStack() as stack:
        yield stack
