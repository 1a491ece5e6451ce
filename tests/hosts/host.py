"""Installs a host project outside the checkout and runs its commands and servers."""

import base64
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import psycopg
from standardwebhooks import Webhook

from scripts.servers.processes import Server, ask, wait_until
from tests.support.net.receiver import Receiver
from tests.support.plugins.servers import private

ROOT = Path(__file__).resolve().parents[2]
PROJECTS = Path(__file__).with_name("projects")
METADATA = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
ALL_EXTRAS = list(METADATA["optional-dependencies"])
PASSWORD, GITHUB_SECRET = "a-password-for-tests", "a-provider-secret-for-tests"
TIMEOUT = 120

WSGI = "gunicorn django.core.wsgi:get_wsgi_application() --threads 4 --bind 127.0.0.1:{port}"
ASGI = "uvicorn django.core.asgi:get_asgi_application --factory --lifespan off --port {port}"
# The schedule stays in memory, because an embedded beat occasionally fails to lock its schedule file.
CELERY = (
    "celery -A config worker --beat --scheduler celery.beat.Scheduler "
    "-Q webhooks,celery -c 1 -l info --without-mingle"
)
POLL = "django webhooks_run"

started = contextmanager(private)


class CommandFailed(Exception):
    """A command exited with an error. The message contains its output."""


def run(*command: str | Path, **options: Any) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False, **options)
    if done.returncode:
        raise CommandFailed(f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout


def uv(*arguments: str | Path, cwd: Path) -> str:
    return run(sys.executable, "-m", "uv", "--no-python-downloads", *arguments, cwd=cwd)


def locked_versions() -> list[str]:
    """Return the versions that the rest of the test suite uses."""
    return (ROOT / "constraints.txt").read_text().splitlines()


def lowest_versions() -> list[str]:
    """Return a pin to the lower bound of every dependency and extra."""
    groups = [METADATA["dependencies"], *METADATA["optional-dependencies"].values()]
    return [re.sub(r"(\[.*\])?>=([\w.]+).*", r"==\2", each) for group in groups for each in group]


def tables(database_url: str, schema: str = "public") -> set[str]:
    with psycopg.connect(database_url) as connection:
        rows = connection.execute("SELECT tablename FROM pg_tables WHERE schemaname = %s", [schema])
        return {name for (name,) in rows}


class Process(Server):
    """A web server or worker of a host project."""

    name = "host"
    start_seconds = TIMEOUT

    def __init__(self, host: Host, arguments: str) -> None:
        super().__init__()
        self.account = None  # Another account may not be able to read the interpreter.
        self.host, self.arguments = host, arguments
        self.url = f"http://127.0.0.1:{self.port}"

    def command(self) -> Sequence[str]:
        return [str(self.host.python), "-m", *self.arguments.format(port=self.port).split()]

    def environment(self) -> Mapping[str, str]:
        return self.host.environment

    def ready(self) -> bool:
        request = b"GET /admin/ HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n"
        return "{port}" not in self.arguments or bool(ask(self.port, request, seconds=TIMEOUT))


class Host:
    """A copy of one project with its own virtual environment. Call `install`, `migrate` and `start`."""

    def __init__(self, name: str, stack: ExitStack, **environment: str) -> None:
        self.stack = stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"wh-{name}-")))
        self.copy_project(name)
        self.python = self.folder / ".venv" / "bin" / "python"
        self.environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "PYTHONPATH": str(self.folder),
            "PYTHONUNBUFFERED": "1",
            "DJANGO_SETTINGS_MODULE": "config.settings",
            "DJANGO_SUPERUSER_PASSWORD": PASSWORD,
            "MASTER_KEY": base64.b64encode(os.urandom(32)).decode(),
            "GITHUB_SECRET": GITHUB_SECRET,
            **environment,
        }

    def copy_project(self, name: str) -> None:
        for layer in ("common", name):
            shutil.copytree(PROJECTS / layer, self.folder, dirs_exist_ok=True)

    def install(
        self,
        wheel: Path,
        *packages: str,
        extras: Sequence[str],
        pins: Sequence[str],
    ) -> None:
        self.extras = extras
        (self.folder / "pins.txt").write_text("\n".join(pins))
        requirements = [f"{wheel}[{','.join(extras)}]", "django-environ", "whitenoise", *packages]
        uv("venv", "--python", sys.executable, cwd=self.folder)
        uv("pip", "install", "--python", self.python, "-c", "pins.txt", *requirements, cwd=self.folder)

    def manage(self, *arguments: str, **environment: str) -> str:
        """Run a management command and return its output."""
        return run(
            self.python, "-m", "django", *arguments, cwd=self.folder, env=self.environment | environment
        )

    def shell(self, code: str) -> str:
        return self.manage("shell", "--verbosity=0", "--command", code).strip()

    def migrate(self, *other_aliases: str) -> None:
        """Create the tables and a superuser."""
        for alias in ("default", *other_aliases):
            self.manage("migrate", "--database", alias)
        self.manage("createsuperuser", "--no-input", "--username=admin", "--email=admin@example.com")

    def start(self, web: str, worker: str) -> None:
        """Create an endpoint and an API key, then start the servers."""
        self.manage("collectstatic", "--no-input")
        self.receiver = self.stack.enter_context(Receiver(body=b"thanks"))
        seeded = json.loads(self.manage("seed", f"{self.receiver.origin}/orders"))
        self.endpoint_id, self.secret, self.api_key = seeded["endpoint"], seeded["secret"], seeded["key"]
        self.worker = self.stack.enter_context(Process(self, worker))
        self.web = self.stack.enter_context(Process(self, web))
        self._logs = [self.stack.enter_context(each.log.open()) for each in (self.web, self.worker)]

    def logs(self) -> str:
        return self.web.log.read_text() + self.worker.log.read_text()

    def new_logs(self) -> str:
        """Return what the servers have logged since the previous call."""
        return "".join(log.read() for log in self._logs)

    def wait_for(self, condition: Callable[[], object], *, seconds: float = TIMEOUT) -> None:
        wait_until(lambda: bool(condition()) or not self.worker.running, seconds=seconds, every=0.2)
        assert condition(), self.logs()

    def list_events(self, path: str, secret: str) -> list[dict[str, Any]]:
        """Return the events sent to `path`. An invalid signature raises an error."""
        return [Webhook(secret).verify(post.body, post.headers) for post in self.receiver.at(path[1:])]

    def received(self, event_type: str, item: str) -> list[dict[str, Any]]:
        """Return the verified events of one type about one item."""
        events = self.list_events("/orders", self.secret)
        return [each for each in events if (each["type"], each["data"]) == (event_type, {"item": item})]
