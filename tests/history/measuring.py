"""Run a workload, count its work, and undo its changes."""

import html
import re
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

from django.contrib.auth.models import User
from django.core.cache import cache
from django.db import connection, transaction
from django.test import Client

from tests.support.actions.builders import ALL, OPERATOR
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.jobs.job import ACTIVE_STATES
from webhooks_app.actions.jobs.runner import run_batch
from webhooks_app.models import Job

# The rows of sequential scans and the entries of index scans, in this transaction.
_ROWS_READ = """SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE oid = ANY(%s)"""
_RELATIONS = """SELECT c.oid FROM pg_class c LEFT JOIN pg_index i ON i.indexrelid = c.oid
WHERE c.relkind IN ('r', 'i')
AND starts_with(COALESCE(i.indrelid, c.oid)::regclass::text, 'webhooks_app_')"""
_NEXT_PAGE_LINK = re.compile(r'href="([^"]*[?;]before=[^"]+)"')
MAX_BATCHES = 1_000


@dataclass(frozen=True)
class Workload:
    """One use of an operation.

    Attributes:
        operation: The name that `operations.py` gives to it.
        run: A function that takes a `Session`.
        prepare: A function that changes rows first. Its work is not counted.
        job: The kind of job that it starts, and that is run to its end.
        grows: For `events` or `tenants`, the reason why it reads more rows as their number rises.
        has_steps: Whether its statements may rise for that reason too, because it works in short steps.
    """

    name: str
    operation: str
    run: Callable
    prepare: Callable = lambda session: None
    job: str | None = None
    grows: Mapping[str, str] = field(default_factory=dict)
    has_steps: bool = False


class Session:
    """The callers of one installation, and the work of the current workload."""

    def __init__(self, values):
        self.values = values
        self.work = Counter()
        self._clients = {
            "platform": _create_api_client(scope="platform"),
            "acme": _create_api_client(scope="tenant", scope_id="acme"),
            "small": _create_api_client(scope="tenant", scope_id="small"),
            "staff": _log_in(User.objects.create_superuser("staff")),
            "jo@acme": _log_in(User.objects.create_user("jo@acme")),
            "jo@small": _log_in(User.objects.create_user("jo@small")),
        }
        with connection.cursor() as cursor:
            cursor.execute(_RELATIONS)
            self._relations = [oid for (oid,) in cursor.fetchall()]

    def measure(self, workload):
        """Return the numbers of rows read, statements and requests."""
        cache.clear()
        self.work = Counter(rows=0, statements=0, requests=0)
        with rolled_back():
            workload.prepare(self)
            rows_before = self._count_rows_read()
            with connection.execute_wrapper(self._count_statement):
                workload.run(self)
                if workload.job:
                    _finish_jobs(workload.job)
            self.work["rows"] = self._count_rows_read() - rows_before
        return self.work

    def fill_in(self, template):
        """Replace the names in braces with this installation's values."""
        if isinstance(template, dict):
            return {name: self.fill_in(value) for name, value in template.items()}
        return template.format_map(self.values) if isinstance(template, str) else template

    def request(self, caller, method, path, data=None):
        """Send a request that must succeed, and return the path of the next page if there is one."""
        self.work["requests"] += 1
        is_api = path.startswith("/webhooks/")
        options = {"content_type": "application/json"} if is_api and method != "GET" else {}
        send = getattr(self._clients[caller], method.lower())
        response = send(path, data, follow=method == "GET", **options)
        text = response.getvalue().decode()
        assert response.status_code < 400, f"{response}: {text[:500]}"
        assert 'class="errorlist' not in text, text.partition('class="errorlist')[2][:300]
        if response.get("Content-Type") == "application/json":
            cursor = response.json().get("next_cursor")
            return cursor and f"{path.partition('&cursor=')[0]}&cursor={cursor}"
        link = _NEXT_PAGE_LINK.search(text)
        return link and f"{path.partition('?')[0]}?{html.unescape(link[1]).partition('?')[2]}"

    def _count_statement(self, execute, sql, params, many, context):
        self.work["statements"] += 1
        return execute(sql, params, many, context)

    def _count_rows_read(self):
        with connection.cursor() as cursor:
            cursor.execute(_ROWS_READ, [self._relations])
            return int(cursor.fetchone()[0])


@contextmanager
def rolled_back():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


def _create_api_client(**scope):
    key = create_api_key(OPERATOR, permissions=[*ALL, "events:erase"], **scope).key
    return Client(headers={"authorization": f"Bearer {key}"})


def _log_in(user):
    client = Client()
    client.force_login(user)
    return client


def _finish_jobs(kind):
    for _ in range(MAX_BATCHES):
        job = Job.objects.filter(state__in=ACTIVE_STATES).first()
        if job is None:
            break
        Job.objects.filter(pk=job.pk).update(claimed_until=None)  # Skip a pause between batches.
        run_batch(job.pk)
    job = Job.objects.latest("pk")
    assert (job.kind, job.state, job.error) == (kind, "succeeded", "")
    assert job.done > 0
