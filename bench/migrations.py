"""Compare the CPU time that two checkouts add to a test database: `python -m bench.migrations PATH`.

PATH is the other checkout. The time is that of `create_test_db()` in a new process, plus the time of its
PostgreSQL backend, minus the same for a project without the app.
"""

import json
import statistics
import subprocess
import sys
from pathlib import Path

import environ

from scripts.services import Postgres

ROOT = Path(__file__).resolve().parent.parent
ROUNDS = 5
PROJECT = """
import json, os, sys, time
import django
from django.conf import settings
from django.db import connection

apps = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions")] + sys.argv[2:]
settings.configure(INSTALLED_APPS=apps, DATABASES={"default": json.loads(sys.argv[1])}, SECRET_KEY="bench")
django.setup()
started = time.process_time()
connection.creation.create_test_db(verbosity=0, autoclobber=True, serialize=False)
seconds = time.process_time() - started
if connection.vendor == "postgresql":
    with open(f"/proc/{connection.connection.info.backend_pid}/stat") as stat:
        seconds += sum(map(int, stat.read().rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")
connection.creation.destroy_test_db(verbosity=0)
print(seconds)
"""


def measure_seconds(url: str, checkout: Path, *apps: str) -> float:
    """Return the CPU time of creating one test database."""
    command = [sys.executable, "-c", PROJECT, json.dumps(environ.Env.db_url_config(url)), *apps]
    return float(subprocess.check_output(command, cwd=checkout, env={}))


def compare(url: str, other: Path) -> dict[str, float]:
    """Return the median extra time of each checkout. The measurements alternate, so they share any load."""
    rounds = [
        [measure_seconds(url, ROOT), *(measure_seconds(url, path, "webhooks_app") for path in (ROOT, other))]
        for _ in range(ROUNDS)
    ]
    without_app, here, there = map(statistics.median, zip(*rounds, strict=True))
    return {
        "extra_cpu_seconds": round(here - without_app, 2),
        "other_extra_cpu_seconds": round(there - without_app, 2),
        "ratio": round((here - without_app) / (there - without_app), 2),
        "times_without_app": round(here / without_app, 1),
        "other_times_without_app": round(there / without_app, 1),
    }


def main(other: Path) -> None:
    """Print the results as JSON."""
    with Postgres(durable=False) as server:
        results = {"sqlite": compare("sqlite://:memory:", other), "postgresql": compare(server.url, other)}
    print(json.dumps(results, indent=2))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
