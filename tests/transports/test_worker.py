"""`webhooks_run` records no failure for healthy receivers behind nginx and Apache."""

import re
from contextlib import closing

import pytest

from scripts.servers.web import Apache, Nginx
from tests.e2e.broker import redis_broker
from tests.e2e.conftest import make_stage
from tests.e2e.run_command import run_command
from tests.support.plugins.servers import requires

from .cells import MANY_HOSTS, Cell
from .receivers import DOMAIN, Receivers

__all__ = ["make_stage"]

pytestmark = [pytest.mark.e2e, requires("nginx"), requires("apache2-bin")]


@pytest.fixture
def receivers(tmp_path):
    with Receivers(tmp_path) as receivers:
        yield receivers


@pytest.fixture
def stage_for(make_stage, redis_url, receivers):
    def make(port):
        return make_stage(
            redis_broker(redis_url),
            TRANSPORT="curl",
            CA_BUNDLE=str(receivers.bundle),
            EXTRA_PORTS=[port],
            STATIC_HOSTS={f"*.{DOMAIN}": ["127.0.0.1", "127.0.0.2"]},
        )

    return make


def count_attempts(stage):
    return stage.rows(
        "SELECT http_status, detail, count(*) FROM webhooks_app_attempt GROUP BY 1, 2 ORDER BY 2"
    )


def test_each_of_many_hosts_gets_its_event_from_a_new_worker(stage_for, receivers):
    port = receivers.get_port(Cell("curl", "nginx", "h2", 200, "clean", "new"))
    stage = stage_for(port)
    tenants = [f"t{number}" for number in range(MANY_HOSTS)]
    for tenant in tenants:
        stage.endpoint(tenant=tenant, url=f"https://{tenant}.{DOMAIN}:{port}/200/plain/{tenant}")
    for _ in range(3):
        for tenant in tenants:
            stage.emit(tenant=tenant)
        command = run_command(stage)
        stage.settle(180)
        command.terminate()
        command.wait(60)
    assert count_attempts(stage) == [(200, "", 3 * MANY_HOSTS)]
    assert receivers.arrivals == dict.fromkeys(tenants, 3)


class PlainApache(Apache):
    """Apache without TLS, which serves its own files. It offers HTTP/2 in an `Upgrade` header."""

    def format_config(self):
        config = super().format_config().replace("SSLEngine on", "").replace("Protocols h2", "Protocols h2c")
        return re.sub("ProxyPass .*", f"DocumentRoot {self.folder}", config)


def test_event_arrives_once_through_nginx_in_front_of_apache(stage_for, receivers):
    with (
        closing(PlainApache(0, {"hooks": b"ok", **receivers.files}, http2=True)) as apache,
        closing(Nginx(apache.port, receivers.files, http2=True)) as nginx,
    ):
        apache.start()
        stage = stage_for(nginx.start().port)
        stage.endpoint(url=f"https://shop.{DOMAIN}:{nginx.port}/hooks", ordering="fifo")
        run_command(stage)
        stage.emit(3)
        stage.settle()
        stage.until(lambda: all(len(server.read_requests()) >= 3 for server in (apache, nginx)), "both logs")
        assert [request.status for request in apache.read_requests()] == [200] * 3
        assert [request.version for request in nginx.read_requests()] == ["2.0", "1.1", "1.1"]
    assert count_attempts(stage) == [(200, "", 2), (200, "body_incomplete", 1)]
