"""The web process with the production Compose settings, which require HTTPS through a reverse proxy."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

import pytest
import yaml

from scripts.lint import PRODUCTION
from scripts.servers.processes import ask, free_port, wait_until
from tests.structure.compose import build_environment
from tests.support.sources import ROOT
from tests.support.timeouts import TIMEOUT_SECONDS

COMPOSE = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
HEALTH_CHECK = COMPOSE["services"]["web"]["healthcheck"]["test"]


@dataclass
class Web:
    port: int
    environment: dict[str, str]
    log: Path

    def is_healthy(self) -> bool:
        arguments = [argument.replace("8000", str(self.port)) for argument in HEALTH_CHECK[2:]]
        done = subprocess.run([sys.executable, *arguments], cwd=ROOT, env=self.environment, check=False)
        return done.returncode == 0


@contextmanager
def start_web(folder: Path, **variables: str) -> Iterator[Web]:
    gunicorn = Path(sys.executable).with_name("gunicorn")
    if not gunicorn.exists():
        pytest.skip("not run: gunicorn is not installed (requirements.txt)")
    number = free_port()
    log = folder / "log"
    command = [gunicorn, "project.served", "--bind", f"127.0.0.1:{number}", "--no-control-socket"]
    environment = {
        **os.environ,
        **build_environment({**PRODUCTION, "POSTGRES_PASSWORD": "secret"}),
        "DATABASE_URL": f"sqlite:///{folder / 'db.sqlite3'}",
        "CACHE_URL": "locmemcache://",
        **variables,
    }
    with log.open("wb") as out, subprocess.Popen(command, cwd=ROOT, env=environment, stderr=out) as process:
        try:
            wait_until(lambda: process.poll() is not None or _responds(number), seconds=TIMEOUT_SECONDS)
            assert _responds(number), log.read_text()
            yield Web(number, environment, log)
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with start_web(tmp_path_factory.mktemp("gunicorn")) as web:
        yield web.port


def _responds(port: int) -> bool:
    return bool(ask(port, b"GET / HTTP/1.0\r\n\r\n", seconds=TIMEOUT_SECONDS))


def _status(port: int, path: str, host: str = "hooks.example.com", **headers: str) -> int:
    connection = HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)
    try:
        connection.request("GET", path, headers={"Host": host, **headers})
        return connection.getresponse().status
    finally:
        connection.close()


def test_static_files_are_served(port: int):
    assert _status(port, "/static/admin/css/base.css") == 200


def test_http_redirects_to_https(port: int):
    assert _status(port, "/admin/") == 301


def test_https_request_forwarded_by_proxy_is_served(port: int):
    assert _status(port, "/v1/openapi.json", **{"X-Forwarded-Proto": "https"}) == 200


@pytest.mark.parametrize(
    ("path", "parameters"),
    [
        ("/admin/login/?" + "a&" * 1000, "charset=utf-8"),
        ("/v1/openapi.json?a=1", "charset=zlib"),
        ("/v1/openapi.json", "charset*=undefined''%ff"),
        ("/v1/openapi.json", 'a="' + ";" * 8_000),
    ],
    ids=["fields", "charset", "undefined", "long"],
)
def test_malformed_requests_are_rejected_early(port: int, path: str, parameters: str):
    """Unless rejected early, these requests cause a 500 error, an email to ADMINS, or 100 ms of parsing."""
    headers = {"X-Forwarded-Proto": "https", "Content-Type": f"text/plain; {parameters}"}
    assert _status(port, path, **headers) == 400


@pytest.mark.parametrize(
    "variables",
    [
        {},
        {"ALLOWED_HOSTS": " .example.com, hooks.example.org"},
        {"ALLOWED_HOSTS": "*", "DJANGO_BEHIND_TLS_PROXY": "false"},
    ],
    ids=["name", "domain", "any host"],
)
def test_health_check_passes_without_logging_an_error(tmp_path: Path, variables: dict[str, str]):
    with start_web(tmp_path, **variables) as web:
        earlier = web.log.read_text()
        assert web.is_healthy()
        assert web.log.read_text() == earlier
    assert not web.is_healthy()


@pytest.mark.parametrize(
    ("name", "url", "error"),
    [
        ("DATABASE_URL", "postgres://webhooks@127.0.0.1:{port}/webhooks", "OperationalError"),
        ("CACHE_URL", "rediscache://127.0.0.1:{port}/1", "ConnectionError"),
    ],
)
def test_unreachable_server_fails_the_health_check_and_is_logged(tmp_path: Path, name, url, error):
    with start_web(tmp_path, **{name: url.format(port=free_port())}) as web:
        assert not web.is_healthy()
        assert error in web.log.read_text()


def test_unknown_host_is_logged(tmp_path: Path):
    with start_web(tmp_path) as web:
        assert _status(web.port, "/", host="other.example.com") == 400
        assert "Invalid HTTP_HOST header: 'other.example.com'" in web.log.read_text()
