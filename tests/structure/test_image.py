"""The web process with the production Compose settings, which require HTTPS through a reverse proxy."""

import os
import subprocess
import sys
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest

from scripts.lint import PRODUCTION
from scripts.servers.processes import ask, free_port, wait_until
from tests.structure.compose import build_environment
from tests.support.sources import ROOT
from tests.support.timeouts import TIMEOUT_SECONDS


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    gunicorn = Path(sys.executable).with_name("gunicorn")
    if not gunicorn.exists():
        pytest.skip("not run: gunicorn is not installed (requirements.txt)")
    number = free_port()
    log = tmp_path_factory.mktemp("gunicorn") / "log"
    database = f"sqlite:///{log.with_name('db.sqlite3')}"
    command = [gunicorn, "project.served", "--bind", f"127.0.0.1:{number}", "--no-control-socket"]
    environment = {
        **os.environ,
        **build_environment({**PRODUCTION, "POSTGRES_PASSWORD": "secret"}),
        "DATABASE_URL": database,
        "CACHE_URL": "locmemcache://",
    }
    with log.open("wb") as out, subprocess.Popen(command, cwd=ROOT, env=environment, stderr=out) as process:
        try:
            wait_until(lambda: process.poll() is not None or _responds(number), seconds=TIMEOUT_SECONDS)
            assert _responds(number), log.read_text()
            yield number
        finally:
            process.terminate()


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


def test_health_check_of_the_compose_file_passes(port: int):
    assert _status(port, "/", host="localhost") < 500
