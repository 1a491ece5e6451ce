"""The test runner: `python -m scripts.test [--fast | --rest | --all] [pytest arguments]`.

Without an option, it runs the everyday tests on PostgreSQL, or whichever tests the pytest arguments select.
`--rest` runs the other tests and repeats the database tests on SQLite, and `--all` does both. `--fast` runs a
subset that needs no servers. Each test's duration and outcome are written to `build/tests`.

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
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO

from scripts import packages
from scripts.results import RESULTS_VARIABLE, Run, read_results, summarize
from scripts.services import PACKAGES, Postgres, Redis, Server, install_missing

ROOT = Path(__file__).resolve().parent.parent
RESULTS = ROOT / "build" / "tests"
NO_TESTS = 5  # pytest's exit code when it collects no tests.
# Prefixes of the skip reasons for missing programs. An optional skip never fails the run.
REQUIRED, OPTIONAL = "not run: ", "not run, optional: "
PARALLEL = ("-n", str(min(3, (os.cpu_count() or 1) + 1)), "--dist", "loadgroup")
# Always cache bytecode, because hundreds of processes import the same modules.
NO_BYTECODE_VARIABLE = "PYTHONDONTWRITEBYTECODE"
# All test processes in a run share one hash seed, which changes between runs.
HASH_SEED = {"PYTHONHASHSEED": os.environ.get("PYTHONHASHSEED", str(random.randrange(1, 2**32)))}
ON_SQLITE = {"TEST_DATABASE_URL": ""}
# `tests/support/plugins/tiers.py` decides which tests have the `rest` marker.
EVERYDAY_MARKS = "not rest and not chaos and not browser"
REST_MARKS = "rest and not chaos and not browser"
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
FAST_MARKS = f"{EVERYDAY_MARKS} and not pg"
FAST_TESTS = (
    "tests/actions/test_erase.py",
    "tests/actions/test_run_jobs.py",
    "tests/core",
    "tests/events/test_emit.py",
    "tests/pipeline/delays/test_debouncing.py",
    "tests/pipeline/delays/test_delayed_events.py",
    "tests/pipeline/deliveries/test_ordering.py",
    "tests/pipeline/fan_out",
    "tests/pipeline/lease/test_expiry.py",
    "tests/pipeline/pull/test_pull.py",
    "tests/pipeline/record/test_breaker.py",
    "tests/pipeline/sending/test_signing.py",
)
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


def pytest(
    name: str, arguments: Sequence[str], variables: Mapping[str, str], out: IO[bytes] | None = None
) -> Run:
    """Run pytest, and write its output to `out`. The results are kept in a file named after the run."""
    RESULTS.mkdir(parents=True, exist_ok=True)
    path = RESULTS / f"{name}.tsv"
    path.write_text("")
    environment = {**os.environ, **HASH_SEED, **variables, RESULTS_VARIABLE: str(path)}
    environment.pop(NO_BYTECODE_VARIABLE, None)
    # This script's summary replaces pytest's, which has a line for each failure and skip.
    command = [sys.executable, "-m", "pytest", "-rN", *arguments]
    started = time.monotonic()
    process = subprocess.run(command, cwd=ROOT, env=environment, stdout=out, stderr=out, check=False)
    return Run(name, process.returncode, time.monotonic() - started, read_results(path))


def expand_paths(patterns: Sequence[str]) -> list[str]:
    """Return the test files and directories that match the glob patterns."""
    return sorted(str(path.relative_to(ROOT)) for pattern in patterns for path in ROOT.glob(pattern))


def run_fast(arguments: Sequence[str]) -> Run:
    """Run the rules and the delivery pipeline on SQLite."""
    options = ["-q", "-n", "auto", "--maxprocesses", "4", "-m", FAST_MARKS]
    return pytest("fast", [*options, *expand_paths(FAST_TESTS), *arguments], ON_SQLITE)


def run_everyday(arguments: Sequence[str], urls: Mapping[str, str]) -> Run:
    """Run the tests that need at most PostgreSQL and Redis and are not slow."""
    return pytest("everyday", ["-q", *PARALLEL, "-m", EVERYDAY_MARKS, *arguments], urls)


def run_rest(arguments: Sequence[str], urls: Mapping[str, str]) -> list[Run]:
    """Run the other tests, while another process repeats the database tests on SQLite."""
    rest = ["-q", *PARALLEL, "-m", REST_MARKS, *arguments]
    if not urls["TEST_DATABASE_URL"]:
        return [pytest("rest", rest, urls)]
    repeat = ["-q", "-m", SQLITE_MARKS, *expand_paths(SQLITE_TESTS), *arguments]
    with tempfile.TemporaryFile() as out, ThreadPoolExecutor() as pool:
        on_sqlite = pool.submit(pytest, "sqlite", repeat, {**urls, **ON_SQLITE}, out)
        runs = [pytest("rest", rest, urls), on_sqlite.result()]
        print("== database tests on SQLite ==", flush=True)
        out.seek(0)
        print(out.read().decode(errors="replace"), flush=True)
    return runs


def install_languages() -> list[str]:
    """Install the programs that run the documentation's samples. Return a skip reason for each failure."""
    missing = [package for package, program in LANGUAGES.items() if shutil.which(program) is None]
    if not missing or packages.install(missing):
        return []
    return [f"{OPTIONAL}samples for {LANGUAGES[package]} (package {package})" for package in missing]


def run_with_servers(option: str, arguments: Sequence[str]) -> tuple[list[Run], list[str]]:
    """Install and start what the tests need. Return the runs, and a skip reason for each missing server."""
    has_rest = option in {"--rest", "--all"}
    is_selection = not option and bool(arguments)
    # For a selection, fixtures start the other servers on demand.
    required = list(PACKAGES) if has_rest else ["postgresql"] if is_selection else list(SERVERS)
    missing = install_missing(required)
    reasons = [f"{REQUIRED}{PACKAGES[package]} is not installed (package {package})" for package in missing]
    if has_rest:
        reasons += install_languages()
    if "postgresql" in missing:
        print("== on SQLite, because PostgreSQL is not installed ==", flush=True)
    runs = []
    with servers([name for name in SERVERS if name in required and name not in missing]) as started:
        urls = {**ON_SQLITE, **started}
        if is_selection:
            runs.append(pytest("selection", arguments, urls))
        elif option != "--rest":
            runs.append(run_everyday(arguments, urls))
        if has_rest:
            runs += run_rest(arguments, urls)
    return runs, reasons


def is_ci() -> bool:
    """Return whether this is a run of continuous integration."""
    return os.environ.get("CI", "").lower() in {"true", "1"}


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
    is_strict = is_ci() and os.environ.get("ALLOW_MISSING") != "1"
    if is_strict and any(not reason.startswith(OPTIONAL) for reason in not_run):
        print("The run fails because CI is set and required tests were skipped.", flush=True)
        return 1
    return 0


def main(arguments: Sequence[str]) -> int:
    """Run the tests and return the exit code."""
    option = arguments[0] if arguments and arguments[0] in {"--fast", "--rest", "--all"} else ""
    arguments = arguments[1:] if option else arguments
    runs, reasons = ([run_fast(arguments)], []) if option == "--fast" else run_with_servers(option, arguments)
    reasons += [
        result.reason for run in runs for result in run.results if result.reason.startswith("not run")
    ]
    print("== summary ==", flush=True)
    code = report(sorted(set(reasons)), [run.exit_code for run in runs])
    print(*summarize(runs, show_slowest=is_ci()), sep="\n", flush=True)
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
