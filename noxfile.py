"""Run the tests on each supported combination of Python and Django: `make matrix`."""

from pathlib import Path

import nox

# Oldest first. Nox skips an interpreter that is not installed, except in CI.
VERSIONS = [("3.11", "5.2"), ("3.12", "6.0"), ("3.13", "6.1"), ("3.14", "6.1"), ("3.15", "6.1")]
# These tests check the repository or separate processes, so the release check covers them.
MARKERS = "not browser and not chaos and not e2e and not wheel and not hosts"
PYTEST_ARGUMENTS = ["-q", "-n", "2", "-m", MARKERS, "--ignore=tests/structure", "--ignore=tests/customers"]

nox.options.download_python = "never"


@nox.session(reuse_venv=True)
@nox.parametrize(("python", "django"), VERSIONS)
def tests(session: nox.Session, django: str) -> None:
    """Run the tests with the pinned dependencies and this version of Django."""
    pins = Path("constraints.txt").read_text().splitlines()
    constraints = session.cache_dir / "constraints.txt"
    constraints.write_text("\n".join(pin for pin in pins if not pin.startswith("Django==")))
    requirements = nox.project.dependency_groups(nox.project.load_toml("pyproject.toml"), "test")
    # The test runner caches the bytecode of the few modules that it imports.
    options = ["--no-compile", "-c", str(constraints)]
    session.install("-e", ".[postgres]", f"Django~={django}.0", *requirements, *options)
    session.run("python", "-m", "scripts.test", *(session.posargs or PYTEST_ARGUMENTS))


@nox.session(default=False)
def newest(session: nox.Session) -> None:
    """Run the tests with the newest dependencies instead of the pinned ones."""
    requirements = nox.project.dependency_groups(nox.project.load_toml("pyproject.toml"), "test")
    session.install("-e", ".[postgres]", *requirements)
    # Go beyond the bound of the `kafka` extra, to show whether it can be raised.
    session.install("--upgrade", "kafka-python")
    session.run("python", "-m", "scripts.test", *(session.posargs or PYTEST_ARGUMENTS))
