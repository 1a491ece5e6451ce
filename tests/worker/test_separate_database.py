"""With a separate DATABASE, nothing queries the delivery tables in the project's database."""

import re
from datetime import timedelta
from html import unescape
from urllib.parse import urljoin, urlsplit

import pytest
from django.contrib.auth.models import User
from django.db.backends.utils import CursorWrapper
from django.test import Client
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.api.every import ALL, call_nobody, ids_of
from tests.support.api.fixtures import EVERY_PERMISSION, OPERATOR
from tests.support.pages.portal import all_states, paths
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.prune import prune
from webhooks_app.models import Delivery, Event, Job
from webhooks_app.ops.doctor import run_diagnostics
from webhooks_app.ops.metrics import exposition
from webhooks_app.worker import inline

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True, databases=["default", "second"])]

ADMIN = "/admin/webhooks_app/"
# An outbox database has its own rows in these tables.
OUTBOX_TABLES = {"webhooks_app_outboxentry", "webhooks_app_ownersequence", "webhooks_app_handlerrun"}


class ProjectRouter:
    def db_for_read(self, model, **hints):
        return "default"

    db_for_write = db_for_read


@pytest.fixture(autouse=True)
def separate_database(transactional_db, settings, configure, monkeypatch):
    """Fail the test if a query in any thread names a delivery table in the project's database."""
    settings.DATABASE_ROUTERS = [ProjectRouter()]
    configure(
        DATABASE="second",
        OUTBOX_DATABASES=["default", "second"],
        QUEUE="poll",
        STATIC_HOSTS={"*.test": ["127.0.0.1"], "*.example.com": ["127.0.0.1"]},
        ALLOW_NETWORKS=["127.0.0.0/8"],
        ACTOR_RESOLVER="tests.support.pages.portal_fixtures.actor_of",
    )
    tables = {"default": set(), "second": set()}
    execute = CursorWrapper._execute_with_wrappers

    def record_tables(cursor, sql, *args, **kwargs):
        tables[cursor.db.alias].update(re.findall(r'(?:FROM|JOIN|INTO|UPDATE) "?(webhooks_app_\w+)', sql))
        return execute(cursor, sql, *args, **kwargs)

    monkeypatch.setattr(CursorWrapper, "_execute_with_wrappers", record_tables)
    yield
    assert tables["second"] - OUTBOX_TABLES
    assert tables["default"] <= OUTBOX_TABLES


def test_api(monkeypatch):
    call_nobody(monkeypatch)
    api = Api(create_api_key(OPERATOR, scope="platform", scope_id=None, permissions=EVERY_PERMISSION).key)
    for number, call in enumerate(ALL):
        path = call.path.format(id=ids_of(rows.endpoint(f"tenant-{number}")).get(call.noun))
        assert api.send(call.method, path, call.body, call.media_type).status_code < 500, call.operation


def test_admin(client):
    all_states()
    client.force_login(User.objects.create_superuser("staff"))
    urls = [ADMIN, f"{ADMIN}event/?q=acme", f"{ADMIN}delivery/?q=acme"]
    seen = set()
    for url in urls:
        for link in re.findall(r'href="([/?][^"#]*)', client.get(url).getvalue().decode()):
            target = urljoin(url, unescape(link))
            page = re.sub(r"\d+", "ID", urlsplit(target).path)
            if page.startswith(ADMIN) and page not in seen:
                seen.add(page)
                urls.append(target)
    assert len(seen) > 10


def test_portal():
    client = Client()
    client.force_login(User.objects.create_user("jo@acme"))
    failing, *_ = all_states()
    statuses = [client.get(path).status_code for path in paths(failing).values()]
    assert statuses.count(200) > 5


def test_doctor_and_metrics():
    all_states()
    assert list(run_diagnostics())
    assert exposition("")


def test_jobs_and_pruning():
    failing, *_ = all_states()
    recover(OPERATOR, failing, since=timezone.now() - timedelta(days=1))
    erase(OPERATOR, tenant_id="acme")
    inline.run_jobs()
    assert [job.error for job in Job.objects.exclude(finished_at=None)] == ["", ""]
    event_count = Event.objects.count()
    prune(now=timezone.now() + timedelta(days=400))
    assert Event.objects.count() < event_count


@pytest.mark.pg
@pytest.mark.parametrize("outbox_alias", ["default", "second"])
def test_worker(worker, receiver, until, outbox_alias):
    emit_for(EndpointFactory(), 3, using=outbox_alias)
    worker().wake()
    until(lambda: Delivery.objects.filter(state="delivered").count() == 3)
