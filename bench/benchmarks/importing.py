"""Importing 1,000 and 10,000 endpoints from a CSV file."""

import base64
import os
import tempfile
import time
from collections.abc import Iterator
from io import StringIO

from django.core.management import call_command
from django.db import connection

from bench.benchmarks import Run
from bench.results import Result, at_most
from bench.usage import cpu_seconds
from webhooks_app.models import Endpoint

SCALE = 10


def import_scaling(run: Run) -> Iterator[Result]:
    """Compare the cost per endpoint at two sizes. A ratio of 1 means that the import time is linear."""
    count = run.size(1_000, 100)
    _measure(run, 10)  # Load the modules first.
    small, large = _measure(run, count), _measure(run, count * SCALE)
    metrics: dict[str, float] = {"small_endpoints": count, "large_endpoints": count * SCALE}
    for name in small:
        metrics[f"small_{name}_s"] = round(small[name], 2)
        metrics[f"large_{name}_s"] = round(large[name], 2)
        metrics[f"{name}_ratio"] = round(large[name] / small[name] / SCALE, 2)
    yield Result("import", metrics, (at_most("elapsed_ratio", 1.25), at_most("cpu_ratio", 1.25)))


def _measure(run: Run, count: int) -> dict[str, float]:
    """Import endpoints that all have the same owner and host, which is the worst case."""
    with run.stage() as stage, tempfile.NamedTemporaryFile("w") as file:
        url = stage.receiver.endpoint("fast")
        file.write("id,url,event_types,secret\n")
        for number in range(count):
            file.write(f"{number},{url}/{number},order.*,whsec_{base64.b64encode(os.urandom(24)).decode()}\n")
        file.flush()
        before = _read_clocks()
        call_command("webhooks_import", "csv", file.name, platform=True, verbosity=0, stdout=StringIO())
        after = _read_clocks()
        if Endpoint.objects.count() != count:
            raise RuntimeError(f"The import did not create {count} endpoints.")
    return {name: after[name] - before[name] for name in before}


def _read_clocks() -> dict[str, float]:
    """Return the times in seconds. `cpu` includes both this process and its PostgreSQL backend."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        database = cpu_seconds(*cursor.fetchone())
    return {"elapsed": time.monotonic(), "cpu": time.process_time() + database, "database_cpu": database}
