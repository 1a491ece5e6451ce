"""The contents of the wheel, and its offline installation in a new project."""

import base64
import os
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Sequence
from pathlib import Path

import pytest
import requests

from scripts.servers.processes import wait_until
from tests.support.sources import ROOT

pytestmark = [pytest.mark.wheel, pytest.mark.xdist_group("wheel")]
WHEELS = ROOT / ".tools" / "wheels"
OFFLINE = ["--no-index", "--find-links", str(WHEELS), "--disable-pip-version-check", "--quiet"]
PARTS = ("webhooks_app", "project", "pyproject.toml", "README.md", "LICENSE")

SETTINGS = """
INSTALLED_APPS += ["webhooks_app"]
WEBHOOKS = {{"MASTER_KEYS": ["{key}"]}}
import webhooks_app
CELERY_BEAT_SCHEDULE = webhooks_app.beat_schedule()
"""
URLS = """
from django.urls import include
urlpatterns += [path("", include("webhooks_app.urls"))]
"""
PROJECT_TEST = """
from django.test import TestCase
from webhooks_app import create_endpoint

class SignupTests(TestCase):
    def test_no_master_key_is_needed(self):
        _, secret = create_endpoint("http://localhost:9000/", ["order.*"], tenant="acme")
        self.assertTrue(secret.startswith("whsec_"))
"""
EMIT = """
from django.core.management import call_command
call_command("migrate", verbosity=0)
call_command("check")
from django.db import transaction
from webhooks_app import emit
with transaction.atomic():
    ref = emit("order.paid", {"total": 7}, tenant="t1")
from webhooks_app.models import OutboxEntry
print("emitted", ref.id, OutboxEntry.objects.get().event_id == ref.id)
"""


def _run(command: Sequence[str | Path], cwd: Path) -> str:
    dropped = {"DJANGO_SETTINGS_MODULE", "PYTHONPATH", "VIRTUAL_ENV"}
    environment = {key: value for key, value in os.environ.items() if key not in dropped}
    words = [str(part) for part in command]
    done = subprocess.run(words, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(words)}\n{done.stdout}{done.stderr}"
    return done.stdout


def _copy_sources(target: Path) -> None:
    """Build from a copy, because setuptools leaves build/ and egg-info in the source directory."""
    for part in PARTS:
        if (ROOT / part).is_dir():
            shutil.copytree(ROOT / part, target / part, ignore=shutil.ignore_patterns("__pycache__"))
        elif (ROOT / part).exists():
            shutil.copy(ROOT / part, target)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not WHEELS.exists():
        pytest.skip("not run: .tools/wheels is missing (make setup fetches it)")
    folder = tmp_path_factory.mktemp("build")
    _copy_sources(folder)
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", *OFFLINE, "--wheel-dir", "dist", "."]
    _run(command, folder)
    (built,) = (folder / "dist").glob("*.whl")
    return built


@pytest.fixture(scope="module")
def contents(wheel: Path) -> set[str]:
    with zipfile.ZipFile(wheel) as archive:
        return set(archive.namelist())


def _shipped(pattern: str) -> set[str]:
    files = (path for path in (ROOT / "webhooks_app").rglob(pattern) if path.is_file())
    return {str(path.relative_to(ROOT)) for path in files if "__pycache__" not in path.parts}


def test_wheel_contains_every_package_file(contents: set[str]):
    expected = _shipped("*.py") | _shipped("templates/**/*") | _shipped("static/**/*") | _shipped("*.po")
    assert expected - contents == set()
    assert "webhooks_app/py.typed" in contents
    assert any(name.startswith("webhooks_app/migrations/0001") for name in contents)


def test_wheel_contains_no_other_files(contents: set[str]):
    tops = {name.split("/")[0] for name in contents}
    assert {top for top in tops if not top.endswith(".dist-info")} == {"webhooks_app"}


def test_license_and_version(contents: set[str], wheel: Path):
    import webhooks_app

    assert any(name.endswith(".dist-info/licenses/LICENSE") for name in contents)
    assert wheel.name.startswith(f"django_webhooks_app-{webhooks_app.__version__}-py3-none-any")


@pytest.fixture(scope="module")
def environment(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A fresh virtual environment with nothing but the wheel and its dependencies."""
    folder = tmp_path_factory.mktemp("venv")
    programs = folder / "bin"
    _run([sys.executable, "-m", "venv", "--without-pip", folder], folder)
    pip = [sys.executable, "-m", "pip", "--python", programs / "python"]
    # These tests never import most of the dependencies' modules.
    _run([*pip, "install", "--no-compile", *OFFLINE, wheel], folder)
    return programs


def _append(path: Path, text: str) -> None:
    path.write_text(path.read_text() + text)


def test_minimal_configuration_works(environment: Path, tmp_path: Path):
    _run([environment / "django-admin", "startproject", "shop", tmp_path], tmp_path)
    key = base64.b64encode(os.urandom(32)).decode()
    _append(tmp_path / "shop" / "settings.py", SETTINGS.format(key=key))
    _append(tmp_path / "shop" / "urls.py", URLS)
    manage = [environment / "python", tmp_path / "manage.py"]
    output = _run([*manage, "shell", "--verbosity", "0", "--command", EMIT], tmp_path)
    assert output.startswith("emitted evt_")
    assert output.strip().endswith("True")


def test_readme_steps_end_in_a_verified_delivery(environment: Path, tmp_path: Path):
    """Run each code block as printed, in a new project and an empty virtual environment."""
    section = (
        (ROOT / "README.md").read_text().partition("## Send your first webhook")[2].partition("\n## ")[0]
    )
    install, settings, migrate, receive, create, emit = re.findall(r"```\w+\n(.*?)```", section, re.S)
    checkout, project, programs = tmp_path / "django-webhooks-app", tmp_path / "shop", tmp_path / "venv/bin"
    _copy_sources(checkout)
    _run([environment / "django-admin", "startproject", "shop"], tmp_path)
    _run([sys.executable, "-m", "venv", programs.parent], tmp_path)
    variables = {
        "PATH": f"{programs}:/usr/bin:/bin",
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": str(WHEELS),
        "PIP_COMPILE": "0",
    }
    terminal = {"shell": True, "cwd": project, "env": variables, "text": True}

    def run(command, typed=""):
        done = subprocess.run(command, input=typed, capture_output=True, check=False, **terminal)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    run(install)
    _append(project / "shop/settings.py", settings)
    assert re.findall(r"webhooks_app\.[EW]\d+", run(migrate)) == ["webhooks_app.W001"]
    log = tmp_path / "receiver.log"
    with (
        log.open("w") as out,
        subprocess.Popen(f"exec {receive}", stdout=out, stderr=out, **terminal) as receiver,
    ):
        try:
            wait_until(lambda: "Listening" in log.read_text() or receiver.poll() is not None, seconds=60)
            if "Address already in use" in log.read_text():
                pytest.skip("not run: the steps of the README, because port 9000 is in use")
            run("python manage.py shell", create + emit)
            forged = requests.post(
                "http://127.0.0.1:9000/", headers={"webhook-id": "evt_1"}, data="{}", timeout=30
            )
        finally:
            receiver.terminate()
    assert log.read_text().count("Signature verified") == 1, log.read_text()
    assert '"data":{"order_id":1001,"total":"49.90"}' in log.read_text()
    assert forged.status_code == 401

    (project / "shop/tests.py").write_text(PROJECT_TEST)
    assert "Ran 1 test" in run("python manage.py test")
    assert "No changes detected" in run("python manage.py makemigrations --check")


def test_system_checks_do_not_import_heavy_libraries(environment: Path, tmp_path: Path):
    _run([environment / "django-admin", "startproject", "shop", tmp_path], tmp_path)
    _append(tmp_path / "shop/settings.py", SETTINGS.format(key=base64.b64encode(bytes(32)).decode()))
    _append(tmp_path / "shop/urls.py", URLS)
    script = "import sys; from django.core.checks import run_checks; run_checks(); print(*sys.modules)"
    modules = set(_run([environment / "python", "manage.py", "shell", "-c", script], tmp_path).split())
    assert {"webhooks_app.urls", "webhooks_app.admin"} <= modules
    assert modules & {"cryptography", "drf_spectacular", "pycares", "requests", "rest_framework"} == set()


def test_broker_transports_can_be_imported(environment: Path, tmp_path: Path):
    _run([environment / "python", "-c", "from kombu.transport import filesystem, pyamqp, redis"], tmp_path)


@pytest.mark.parametrize("setting", ["DESTINATIONS", "TOPIC_SOURCES"])
def test_nats_needs_its_extra(environment: Path, tmp_path: Path, setting: str):
    _run([environment / "django-admin", "startproject", "shop", tmp_path], tmp_path)
    text = SETTINGS.format(key=base64.b64encode(bytes(32)).decode())
    _append(tmp_path / "shop/settings.py", f'{text}WEBHOOKS["{setting}"] = ["nats", "rabbitmq"]\n')
    for command in ("check", "migrate", "webhooks_run"):
        with pytest.raises(
            AssertionError, match=r'requires the \[nats] extra. Run: pip install "nats-py'
        ) as error:
            _run([environment / "python", "manage.py", command], tmp_path)
        assert "rabbitmq" not in str(error.value)
