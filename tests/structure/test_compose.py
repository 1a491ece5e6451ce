"""The Compose files: schema validity, health checks, graceful shutdown and production defaults."""

import json
import os
import re
import runpy
import subprocess
import sys
from typing import Any

import jsonschema
import pytest
import yaml

from scripts.lint import PRODUCTION
from tests.structure.compose import build_environment
from tests.support.manual import find_example
from tests.support.sources import ROOT

FILES = ("docker-compose.yml", "docker-compose.production.yml")
APP_SERVICES = ("migrate", "web", "worker", "beat")
APP_SECRETS = ("DJANGO_SECRET_KEY", "WEBHOOKS_MASTER_KEYS")


def _load(name: str) -> dict[str, Any]:
    loaded: dict[str, Any] = yaml.safe_load((ROOT / name).read_text())
    return loaded


@pytest.fixture(scope="module")
def services() -> dict[str, Any]:
    loaded: dict[str, Any] = _load("docker-compose.yml")["services"]
    return loaded


@pytest.fixture(scope="module")
def schema() -> dict[str, Any]:
    loaded: dict[str, Any] = json.loads((ROOT / "tests/vectors/compose/compose-spec.json").read_text())
    return loaded


@pytest.mark.parametrize("name", FILES)
def test_file_matches_compose_schema(schema: dict[str, Any], name: str):
    jsonschema.Draft201909Validator(schema).validate(_load(name))


def test_schema_rejects_invalid_file(schema: dict[str, Any]):
    wrong = {"services": {"web": {"image": "x", "stop_grace_periode": "30s"}}}
    with pytest.raises(jsonschema.ValidationError, match="stop_grace_periode"):
        jsonschema.Draft201909Validator(schema).validate(wrong)


def test_expected_services_are_defined(services: dict[str, Any]):
    assert sorted(services) == ["beat", "migrate", "postgres", "redis", "web", "worker"]


def test_every_service_has_health_check_and_stop_grace_period(services: dict[str, Any]):
    pod = yaml.safe_load(find_example("howto/hosting.md", "livenessProbe").source)["spec"]["template"]["spec"]
    documented = f"{pod['terminationGracePeriodSeconds']}s"
    for name, service in services.items():
        assert service["healthcheck"].get("test") or name == "migrate", name
        assert service["stop_grace_period"] == (documented if name in APP_SERVICES else "30s"), name


@pytest.mark.parametrize("name", ["web", "worker", "beat"])
def test_processes_wait_for_servers_and_migrations(services: dict[str, Any], name: str):
    waits = {other: how["condition"] for other, how in services[name]["depends_on"].items()}
    assert waits == {
        "postgres": "service_healthy",
        "redis": "service_healthy",
        "migrate": "service_completed_successfully",
    }


def test_no_worker_has_pid_1(services: dict[str, Any]):
    production = _load("docker-compose.production.yml")["services"]
    for name in APP_SERVICES:
        assert {**services[name], **production[name]}["init"] is True, name
    pod = yaml.safe_load(find_example("howto/hosting.md", "livenessProbe").source)["spec"]["template"]["spec"]
    assert pod["shareProcessNamespace"] is True


def test_worker_serves_the_queue(services: dict[str, Any]):
    command = services["worker"]["command"]
    assert command[command.index("-Q") + 1] == "webhooks"


def test_production_has_no_default_secret_and_no_debugging():
    services = _load("docker-compose.production.yml")["services"]
    for name in APP_SERVICES:
        environment = services[name]["environment"]
        assert environment["DEBUG"] == "false"
        values = " ".join(environment.values())
        assert [secret for secret in APP_SECRETS if f"${{{secret}:?" not in values] == []
    assert "${POSTGRES_PASSWORD:?" in services["postgres"]["environment"]["POSTGRES_PASSWORD"]


@pytest.mark.parametrize("service", APP_SERVICES)
def test_every_documented_variable_reaches_the_containers(service):
    names = re.findall(r"^\| `([A-Z_]+)` \|", (ROOT / "project/README.md").read_text(), re.M)
    dotenv = {name: f"value of {name}" for name in names}
    environment = build_environment(dotenv, service)
    assert environment["WEBHOOKS_PROXY_URL"] == "value of WEBHOOKS_PROXY_URL"
    assert {name: environment.get(name) for name in names} == {**dotenv, "DEBUG": "false"}


@pytest.mark.parametrize("password", ["ab/c+d=", "p@ss:w#rd?%41", "$dollar"])
def test_database_password_can_contain_any_character(monkeypatch, password):
    dotenv = {**PRODUCTION, "DATABASE_URL": "", "POSTGRES_PASSWORD": password}
    for name, value in build_environment(dotenv).items():
        monkeypatch.setenv(name, value)
    database = runpy.run_path(str(ROOT / "project/settings.py"))["DATABASES"]["default"]
    assert (database["HOST"], database["USER"], database["PASSWORD"]) == ("postgres", "webhooks", password)


def test_example_names_every_required_variable():
    required = re.findall(r"\$\{(\w+):\?", (ROOT / "docker-compose.production.yml").read_text())
    example = re.findall(r"^(\w+)=", (ROOT / ".env.example").read_text(), re.MULTILINE)
    assert sorted({*required, "COMPOSE_FILE"}) == sorted(example)


def test_port_is_published_only_on_loopback():
    """Compose merges the ports of both files, so neither file may publish a port to the network."""
    published = [
        port for name in FILES for each in _load(name)["services"].values() for port in each.get("ports", ())
    ]
    assert published == ["${WEB_ADDRESS:-127.0.0.1}:${WEB_PORT:-8000}:8000"]


def test_image_disables_debug_by_default():
    """Without environment variables, the image requires a secret key."""
    variables = dict(
        re.findall(r"(\w+)=(\S+)", re.findall(r"^ENV (.+)$", (ROOT / "Dockerfile").read_text(), re.M)[0])
    )
    clean = {key: value for key, value in os.environ.items() if key not in PRODUCTION}
    done = subprocess.run(
        [sys.executable, "-c", "import project.settings"],
        cwd=ROOT,
        env={**clean, **variables},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "ImproperlyConfigured: Set DJANGO_SECRET_KEY" in done.stderr


def test_image_runs_unprivileged():
    lines = (ROOT / "Dockerfile").read_text().splitlines()
    assert "USER app" in lines
    assert lines.index("USER app") < next(n for n, line in enumerate(lines) if line.startswith("CMD"))


def test_no_two_builds_share_a_tag(services: dict[str, Any]):
    tags = [service.get("image", name) for name, service in services.items() if "build" in service]
    assert len(set(tags)) == len(APP_SERVICES)


def test_database_is_healthy_only_when_it_accepts_tcp_connections(services: dict[str, Any]):
    command = services["postgres"]["healthcheck"]["test"]
    assert command[command.index("-h") + 1] == "127.0.0.1"
