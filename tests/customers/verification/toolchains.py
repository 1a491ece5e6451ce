"""Find or install the languages and frameworks. Downloads are kept in `.tools`."""

import fcntl
import os
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from scripts import packages, setup
from scripts.conda import install_from_conda_forge
from tests.support.sources import ROOT

TOOLS = ROOT / ".tools"
DEBIAN_PACKAGES = {
    "go": "golang-go",
    "java": "default-jdk-headless",
    "javac": "default-jdk-headless",
    "mvn": "maven",
    "node": "nodejs",
    "npm": "npm",
    "php": "php-cli",
    "ruby": "ruby",
}
NEXT_PACKAGES = ("next@16", "react@19", "react-dom@19", "standardwebhooks@^1.4.2")
# No tool reports its use, looks for updates or leaves a server running.
VARIABLES = {
    "DOTNET_CLI_HOME": str(TOOLS / "dotnet-home"),
    "DOTNET_CLI_TELEMETRY_OPTOUT": "1",
    "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE": "1",
    "DOTNET_GENERATE_ASPNET_CERTIFICATE": "false",
    "DOTNET_NOLOGO": "1",
    "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1",
    "GOCACHE": str(TOOLS / "go-cache"),
    "GOTOOLCHAIN": "local",
    "LANG": "C.UTF-8",
    "NEXT_TELEMETRY_DISABLED": "1",
    "NPM_CONFIG_UPDATE_NOTIFIER": "false",
    "PYTHONUNBUFFERED": "1",
}


def run(folder, *command, **variables):
    """Run a command that must succeed, and return its output."""
    environment = {**os.environ, **VARIABLES, **variables}
    environment.pop("DJANGO_SETTINGS_MODULE", None)
    done = subprocess.run(
        command,
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=packages.INSTALL_TIMEOUT_SECONDS,
    )
    assert done.returncode == 0, done.stdout[-4000:]
    return done.stdout


def require(*programs):
    """Install the Debian package of each missing program."""
    for program in programs:
        package = DEBIAN_PACKAGES[program]
        if not shutil.which(program) and not packages.install([package]):
            pytest.skip(f"not run: {program} is not installed (package {package})")


def require_rails():
    """Install the parts of Rails that a project without a database uses."""
    require("ruby")
    gems = {
        "railties": "ruby-railties",
        "activemodel": "ruby-activemodel",
        "puma": "puma",
        "bundler": "bundler",
    }
    installed = run(ROOT, "gem", "list", "--local", "--no-versions").split()
    missing = [package for gem, package in gems.items() if gem not in installed]
    if missing and not packages.install(missing):
        pytest.skip(f"not run: Rails is not installed (packages {' and '.join(missing)})")


@contextmanager
def _installing(name):
    """Yield a toolchain's folder while no other test process can install it."""
    TOOLS.mkdir(exist_ok=True)
    with (TOOLS / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield TOOLS / name


def require_node_modules():
    """Return the npm packages of `tests/node`, which include Express."""
    require("node", "npm")
    with _installing("node"):
        if not (setup.NODE / "node_modules" / "express").exists():
            setup.install_verifiers()
    return setup.NODE / "node_modules"


def require_next():
    """Return a folder with the `package.json` and the `node_modules` of a Next.js project."""
    require("node", "npm")
    with _installing("next") as folder:
        stamp = folder / "installed"
        if not stamp.exists() or tuple(stamp.read_text().split()) != NEXT_PACKAGES:
            folder.mkdir(exist_ok=True)
            (folder / "package.json").write_text('{"private": true}')
            run(folder, "npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", *NEXT_PACKAGES)
            stamp.write_text(" ".join(NEXT_PACKAGES))
    return folder


def require_dotnet():
    """Return the path of `dotnet`, from PATH or conda-forge."""
    if program := shutil.which("dotnet"):
        return Path(program)
    with _installing("dotnet") as prefix:
        program = prefix / "lib" / "dotnet" / "dotnet"
        if not program.exists() and not install_from_conda_forge(prefix, "dotnet=10"):
            pytest.skip("not run: the .NET SDK is not installed, and micromamba could not install it")
    return program


def create_dotnet_project(folder, template):
    """Create the project `Shop`. It needs no package, so it has no package source."""
    run(
        folder,
        require_dotnet(),
        "new",
        template,
        "--name=Shop",
        "--output=.",
        "--no-restore",
        "--no-update-check",
    )
    (folder / "nuget.config").write_text(
        "<configuration><packageSources><clear /></packageSources></configuration>"
    )


def build_dotnet_project(folder):
    """Build the project, and return the command that runs it."""
    dotnet = require_dotnet()
    run(folder, dotnet, "build", "--output=out", "--disable-build-servers", "-warnaserror")
    return [dotnet, "out/Shop.dll"]
