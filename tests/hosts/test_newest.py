"""The pinned versions, with ASGI, a connection pool and Celery's prefork worker."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from scripts.services import Redis
from tests.support.databases import made

from .clients import Client
from .host import (
    ALL_EXTRAS,
    ASGI,
    CELERY,
    Host,
    locked_versions,
    started,
)
from .scenarios import CeleryAndSchemaScenarios

pytestmark = [pytest.mark.hosts, pytest.mark.once]


@pytest.fixture(scope="module")
def host(wheel: Path, postgres_url: str, stack: ExitStack) -> Host:
    host = Host(
        "newest",
        stack,
        DATABASE_URL=stack.enter_context(made(postgres_url)),
        BROKER_URL=stack.enter_context(started(Redis)).url,
    )
    host.install(wheel, "psycopg[pool]", "uvicorn", extras=ALL_EXTRAS, pins=locked_versions())
    host.migrate()
    host.start(ASGI, CELERY)
    return host


class TestNewest(CeleryAndSchemaScenarios):
    def test_async_view_emits(self, host: Host):
        event_id = Client(host).post("/shop/ship/", data={"item": "parcel"}).json()["id"]
        host.wait_for(lambda: host.received("order.shipped", "parcel"))
        assert [event["id"] for event in host.received("order.shipped", "parcel")] == [event_id]

    def test_project_runs_its_own_tests(self, host: Host):
        assert "Found 1 test" in host.manage("test", "shop", "--no-input")
