"""The test runner: `python -m scripts.test [--fast] [pytest arguments]`.

Without arguments, it runs every test on PostgreSQL and repeats the database tests on SQLite. With pytest
arguments, it runs pytest once. `--fast` runs a subset that needs no servers.

Tests that need a missing program are skipped and listed at the end. With CI=true, a missing server fails
the run.
"""

import contextlib
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO

from scripts import packages
from scripts.services import PACKAGES, Postgres, Redis, Server, install_missing

ROOT = Path(__file__).resolve().parent.parent
NO_TESTS = 5  # pytest's exit code when it collects no tests.
# Prefixes of the skip reasons for missing programs. An optional skip never fails the run.
REQUIRED, OPTIONAL = "not run: ", "not run, optional: "
WORKERS = str(min(3, (os.cpu_count() or 1) + 1))
# Always cache bytecode, because hundreds of processes import the same modules.
NO_BYTECODE_VARIABLE = "PYTHONDONTWRITEBYTECODE"
# All test processes in a run share one hash seed, which changes between runs.
HASH_SEED = {"PYTHONHASHSEED": os.environ.get("PYTHONHASHSEED", str(random.randrange(1, 2**32)))}
SQLITE_MARKS = "not pg and not e2e and not chaos and not wheel and not hosts and not once"
# The tests of the layers that contain SQL. Higher layers behave the same on every database.
SQLITE_TESTS = (
    "tests/actions",
    "tests/admin/test_lists.py",
    "tests/api/test_idempotency.py",
    "tests/api/test_lists.py",
    "tests/api/test_pages.py",
    "tests/db",
    "tests/events/test_emit*.py",
    "tests/management",
    "tests/mysql/test_delivery.py",
    "tests/notifications",
    "tests/ops",
    "tests/pipeline",
    "tests/worker",
)
FAST_MARKS = "not pg and not e2e and not chaos and not wheel and not hosts and not browser and not long"
FAST_TESTS = ("tests/core", "tests/actions", "tests/management", "tests/ops", "tests/events")
# The Debian package of each program that runs a sample from the documentation. These tests are optional.
LANGUAGES = {"php-cli": "php", "ruby": "ruby", "golang-go": "go"}
# A skip reason names the Debian packages that it needs, as in "(packages nodejs and npm)".
DEBIAN_PACKAGES = re.compile(r"\((?:Debian )?packages? ([a-z0-9 +.-]+)\)")
# The servers that tests share. The RabbitMQ test kills its server, so it starts its own.
SERVERS: dict[str, tuple[str, Callable[[], Server]]] = {
    "postgresql": ("TEST_DATABASE_URL", lambda: Postgres(durable=False)),
    "redis-server": ("TEST_REDIS_URL", Redis),
}


@contextlib.contextmanager
def servers(names: Sequence[str]) -> Iterator[dict[str, str]]:
    """Start the servers concurrently, and yield the environment variables that contain their URLs."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        selected = [(SERVERS[name][0], SERVERS[name][1]()) for name in names]
        for _, server in selected:
            stack.callback(server.close)
        list(pool.map(lambda pair: pair[1].start(), selected))
        yield {variable: server.url for variable, server in selected}


def pytest(arguments: Sequence[str], environment: Mapping[str, str], out: IO[bytes] | None = None) -> int:
    """Run pytest, write its output to `out`, and return its exit code."""
    command = [sys.executable, "-m", "pytest", *arguments]
    variables = {**os.environ, **environment}
    variables.pop(NO_BYTECODE_VARIABLE, None)
    return subprocess.run(command, cwd=ROOT, env=variables, stdout=out, stderr=out, check=False).returncode


def expand_paths(patterns: Sequence[str]) -> list[str]:
    """Return the test files and directories that match the glob patterns."""
    return sorted(str(path.relative_to(ROOT)) for pattern in patterns for path in ROOT.glob(pattern))


def run_fast(arguments: Sequence[str]) -> int:
    """Run the everyday subset on SQLite, and return the exit code."""
    options = ["-q", "-n", "auto", "--maxprocesses", "4", "-m", FAST_MARKS]
    return pytest([*options, *expand_paths(FAST_TESTS), *arguments], {**HASH_SEED, "TEST_DATABASE_URL": ""})


def run_all(names: Sequence[str], variables: Mapping[str, str]) -> list[int]:
    """Run all tests on PostgreSQL and the SQLite subset in a parallel process. Return the exit codes.

    `names` lists the available servers. `variables` is added to the environment of every test process.
    """
    parallel = ["-q", "-n", WORKERS, "--dist", "loadgroup"]
    if "postgresql" not in names:
        print("== all tests on SQLite, because PostgreSQL is not installed ==", flush=True)
        return run_selected(parallel, names, {**variables, "TEST_DATABASE_URL": ""})
    with tempfile.TemporaryFile() as out, ThreadPoolExecutor() as pool, servers(names) as urls:
        sqlite_env = {**variables, **urls, "TEST_DATABASE_URL": ""}
        on_sqlite = pool.submit(
            pytest, ["-q", "-m", SQLITE_MARKS, *expand_paths(SQLITE_TESTS)], sqlite_env, out
        )
        print("== all tests on PostgreSQL ==", flush=True)
        codes = [pytest(parallel, {**variables, **urls}), on_sqlite.result()]
        print("== database tests on SQLite ==", flush=True)
        out.seek(0)
        print(out.read().decode(errors="replace"), flush=True)
    return codes


def run_selected(arguments: Sequence[str], names: Sequence[str], variables: Mapping[str, str]) -> list[int]:
    """Run pytest once, on PostgreSQL; return its exit code."""
    with servers(names) as urls:
        return [pytest(arguments, {**variables, **urls})]


def report(not_run: Sequence[str], codes: Sequence[int]) -> int:
    """Print the skipped tests and return the overall exit code."""
    for reason in not_run:
        print(f"NOT RUN: {reason.removeprefix(REQUIRED).removeprefix(OPTIONAL)}", flush=True)
    needed = {name for text in DEBIAN_PACKAGES.findall("\n".join(not_run)) for name in text.split(" and ")}
    if needed:
        print(f"To run these tests too: sudo apt-get install {' '.join(sorted(needed))}", flush=True)
    if NO_TESTS in codes:
        print("NOT RUN: pytest found no test", flush=True)
    if failed := next((code for code in codes if code), 0):
        return failed
    is_strict = os.environ.get("CI", "").lower() in {"true", "1"} and os.environ.get("ALLOW_MISSING") != "1"
    if is_strict and any(not reason.startswith(OPTIONAL) for reason in not_run):
        print("The run fails because CI is set and required tests were skipped.", flush=True)
        return 1
    return 0


def main(arguments: Sequence[str]) -> int:
    """Run the tests and return the exit code."""
    if arguments and arguments[0] == "--fast":
        return run_fast(arguments[1:])
    # A partial run needs only the database. Fixtures start the other servers on demand.
    required = list(PACKAGES)[:1] if arguments else list(PACKAGES)
    missing = install_missing(required)
    languages = [package for package, program in LANGUAGES.items() if shutil.which(program) is None]
    if arguments or (languages and packages.install(languages)):
        languages = []
    present = [name for name in SERVERS if name in required and name not in missing]
    with tempfile.TemporaryDirectory() as folder:
        skip_log = Path(folder) / "not-run"
        variables = {**HASH_SEED, "WEBHOOKS_NOT_RUN": str(skip_log)}
        codes = run_selected(arguments, present, variables) if arguments else run_all(present, variables)
        skipped = set(skip_log.read_text().splitlines()) if skip_log.exists() else set()
    reasons = [f"{REQUIRED}{PACKAGES[package]} is not installed (package {package})" for package in missing]
    reasons += [f"{OPTIONAL}samples for {LANGUAGES[name]} (package {name})" for name in languages]
    return report(sorted({*reasons, *skipped}), codes)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
