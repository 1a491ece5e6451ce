"""The manual's commands install the named commit, and upgrade to another one."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sources import ROOT

pytestmark = pytest.mark.wheel
WHEELS = ROOT / ".tools" / "wheels"
VERSIONS = ("1.0.0", "1.1.0", "1.2.0.dev0")
PROJECT = '[project]\nname = "shop"\nversion = "1"\nrequires-python = ">=3.15"\n'


def run(*command, cwd):
    """Run a command that finds packages only in `WHEELS`, and return its output."""
    environment = {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "HOME": str(cwd.parent),
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": str(WHEELS),
    }
    done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def commit_versions(repository):
    """Commit each version with the package's metadata but no requirements, and return the commits."""
    package = repository / "webhooks_app"
    package.mkdir(parents=True)
    for name in ("README.md", "LICENSE"):
        shutil.copy(ROOT / name, repository)
    metadata = (ROOT / "pyproject.toml").read_text()
    start = metadata.index("dependencies = [")
    end = metadata.index("[dependency-groups]")
    lists = re.sub(r"(?ms)= \[.*?\]$", "= []", metadata[start:end])
    (repository / "pyproject.toml").write_text(metadata[:start] + lists + metadata[end:])
    run("git", "init", cwd=repository)
    git = ("git", "-c", "user.name=Test", "-c", "user.email=test@example.com")
    commits = []
    for version in VERSIONS:
        (package / "__init__.py").write_text(f'__version__ = "{version}"\n')
        run(*git, "add", ".", cwd=repository)
        run(*git, "commit", "--message", version, cwd=repository)
        commits.append(run(*git, "rev-parse", "--short=8", "HEAD", cwd=repository))
    return commits


@pytest.mark.parametrize("tool", ["pip", "uv"])
def test_release_is_installed_and_upgraded_without_the_unreleased_code(tool, tmp_path):
    if not WHEELS.exists():
        pytest.skip("not run: .tools/wheels is missing (make setup fetches it)")
    repository = tmp_path / "repository"
    commits = commit_versions(repository)
    project = tmp_path / "shop"
    project.mkdir()
    (project / "pyproject.toml").write_text(PROJECT)
    (project / "uv.toml").write_text(f"no-index = true\nfind-links = ['{WHEELS}']\n")
    run(sys.executable, "-m", "venv", ".venv", cwd=project)
    programs = project / ".venv" / "bin"
    installed = []
    for page, commit in zip(("integrate.md", "upgrade.md"), commits, strict=False):
        (line,) = re.findall(rf"(?m)^{tool} .*COMMIT.*", (ROOT / "docs/howto" / page).read_text())
        _, *arguments = shlex.split(line.replace("URL@COMMIT", f"file://localhost{repository}@{commit}"))
        run(programs / "pip" if tool == "pip" else "uv", *arguments, cwd=project)
        code = "import webhooks_app; print(webhooks_app.__version__)"
        installed.append(run(programs / "python", "-c", code, cwd=project))
    assert installed == list(VERSIONS[:2])
