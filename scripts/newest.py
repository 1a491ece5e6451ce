"""Run a subset of the tests on the newest Python and Django: `python -m scripts.newest`.

It uses the newest combination in `noxfile.py` that installs. An interpreter can come from PATH or pyenv, or
from conda-forge if micromamba is installed.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from packaging.version import Version

from noxfile import VERSIONS
from scripts.packages import INSTALL_TIMEOUT_SECONDS
from scripts.suites import PARALLEL, ROOT
from scripts.test import is_ci

# The tests of the code that depends on Django's internals.
DJANGO_TESTS = (
    "tests/admin",
    "tests/checks/test_connected_models.py",
    "tests/compat/test_private_members.py",
    "tests/connect",
    "tests/manual/test_portal.py",
    "tests/portal/test_error_emails.py",
    "tests/portal/test_nonces.py",
    "tests/portal/test_prefixes.py",
)
SELECTIONS = (("--fast",), ("-q", *PARALLEL, *DJANGO_TESTS))
# A journey through the admin and one through the portal, under a policy that requires nonces.
JOURNEYS = (
    *("-q", "-m", "browser", "--ds=tests.browser.nonce_settings"),
    "tests/browser/test_admin_layout.py::test_styles_apply_to_the_markup_of_this_django_version",
    "tests/browser/test_journey.py",
    "tests/browser/test_portal.py::test_customer_sets_up_and_troubleshoots_an_endpoint",
)


def succeeds(*command: str | Path, path: str | None = None) -> bool:
    """Run a step of the installation, and return whether it succeeded in time."""
    environment = {**os.environ, "PATH": path or os.environ["PATH"]}
    try:
        result = subprocess.run(command, cwd=ROOT, env=environment, timeout=INSTALL_TIMEOUT_SECONDS)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return result.returncode == 0


def install_from_conda_forge(prefix: Path, package: str) -> bool:
    """Install a package in a new folder with micromamba, and return whether that succeeded."""
    options = ("--quiet", "--yes", "--override-channels", "--channel", "conda-forge")
    return succeeds("micromamba", "create", *options, "--prefix", prefix, package)


def find_python(version: str) -> Path | None:
    """Return an interpreter of this version, and install it if that is necessary and possible."""
    name = f"python{version}"
    prefix = ROOT / ".nox" / name
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    candidates = [*pyenv.glob(f"versions/{version}.*/bin/{name}"), prefix / "bin" / name]
    if on_path := shutil.which(name):
        candidates.append(Path(on_path))
    for candidate in candidates:
        # A shim of pyenv exists even if its version is not selected.
        if succeeds(candidate, "-c", "import ensurepip"):
            return candidate
    if install_from_conda_forge(prefix, f"python={version}"):
        return prefix / "bin" / name
    return None


def main() -> int:
    """Run the tests and return the exit code."""
    # The other tests already run on the oldest versions, so CI does not fall back to them.
    for version, django in reversed(VERSIONS[1:] if is_ci() else VERSIONS):
        python = find_python(version)
        path = f"{python.parent}{os.pathsep}{os.environ['PATH']}" if python else None
        nox = (sys.executable, "-m", "nox", "--session", "tests", "--python", version)
        if path is None or not succeeds(*nox, "--error-on-missing-interpreters", "--install-only", path=path):
            print(f"NOT RUN: Python {version} with Django {django} could not be installed", flush=True)
            continue
        print(f"== Python {version} with Django {django} ==", flush=True)
        environment = {**os.environ, "PATH": path}
        # Django's own admin pages have nonces since 6.1.
        has_nonces = Version(django) >= Version("6.1")
        if not has_nonces:
            print("NOT RUN: the browser journeys, which need Django 6.1", flush=True)
        codes = [
            subprocess.run([*nox, "-R", "--", *selection], cwd=ROOT, env=environment).returncode
            for selection in ((*SELECTIONS, JOURNEYS) if has_nonces else SELECTIONS)
        ]
        return int(any(codes))
    return 1


if __name__ == "__main__":
    sys.exit(main())
