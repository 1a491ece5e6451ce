"""Prepare a demo run's directory, ports, certificates and environment before Django starts."""

import base64
import contextlib
import fcntl
import os
import secrets
import socket
import sys
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import certifi
import trustme

ROOT = Path(__file__).resolve().parent.parent.parent
DEFAULT_PORT = 8000
PROJECT_VARIABLE_PREFIXES = (
    "DATABASE_URL",
    "CELERY_BROKER_URL",
    "CACHE_URL",
    "ALLOWED_HOSTS",
    "DEBUG",
    "DJANGO_",
    "WEBHOOKS_",
)


@dataclass(frozen=True, slots=True)
class Run:
    """The folder and the loopback ports of one run."""

    folder: Path
    web_port: int
    receiver_port: int
    dead_port: int

    @property
    def site(self) -> str:
        """The base URL of the web server."""
        return f"http://127.0.0.1:{self.web_port}"

    @property
    def certificate(self) -> Path:
        """The PEM file with the receivers' private key and certificate chain."""
        return self.folder / "customers.pem"

    @property
    def ca_bundle(self) -> Path:
        """The PEM file with the public certificate authorities and this run's own."""
        return self.folder / "authorities.pem"


def prepare(hosts: Iterable[str], *, once: bool) -> Run:
    """Create a run's directory and a certificate for the receivers' host names.

    Only an interactive run tries to use DEFAULT_PORT.
    """
    (ROOT / "data").mkdir(exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="demo-", dir=ROOT / "data"))
    web, receiver, dead = free_ports(0 if once or not _reserve_default_port() else DEFAULT_PORT)
    run = Run(folder, web, receiver, dead)
    authority = trustme.CA()
    authority.issue_cert(*hosts).private_key_and_cert_chain_pem.write_to_path(str(run.certificate))
    # Include the public certificate authorities, so that users can also register their own URLs.
    run.ca_bundle.write_bytes(Path(certifi.where()).read_bytes() + b"\n" + authority.cert_pem.bytes())
    return run


def build_environment(run: Run) -> dict[str, str]:
    """Return the environment for the demo's processes, ignoring inherited project settings."""
    inherited = {
        name: value for name, value in os.environ.items() if not name.startswith(PROJECT_VARIABLE_PREFIXES)
    }
    return inherited | {
        "DEBUG": "true",
        "DATABASE_URL": f"sqlite:///{run.folder / 'db.sqlite3'}",
        "CELERY_BROKER_URL": f"filesystem://{run.folder / 'broker'}",
        "DJANGO_SECRET_KEY": secrets.token_urlsafe(40),
        "DJANGO_SETTINGS_MODULE": "project.settings",
        "PYTHONUNBUFFERED": "1",
        "STRIPE_WEBHOOK_SECRET": f"whsec_{secrets.token_hex(16)}",
        "WEBHOOKS_MASTER_KEYS": base64.b64encode(secrets.token_bytes(32)).decode(),
        "WEBHOOKS_CA_BUNDLE": str(run.ca_bundle),
    }


def build_command(run: Run, *, once: bool) -> list[str]:
    """Return the command that runs the demo."""
    ports = [str(port) for port in (run.web_port, run.receiver_port, run.dead_port)]
    return [sys.executable, "-m", "project.demo", str(run.folder), *ports, *(["--once"] if once else [])]


def free_ports(preferred: int) -> tuple[int, int, int]:
    """Return three free loopback ports. The first is `preferred` if that is nonzero and available."""
    with contextlib.ExitStack() as stack:
        probes = [stack.enter_context(socket.socket()) for _ in range(3)]
        for probe, port in zip(probes, (preferred, 0, 0), strict=True):
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                probe.bind(("127.0.0.1", 0))
        web, receiver, dead = [int(probe.getsockname()[1]) for probe in probes]
    return web, receiver, dead


def _reserve_default_port() -> bool:
    """Try to reserve DEFAULT_PORT against the demo runs of all clones, until this process exits."""
    path = Path(tempfile.gettempdir(), f"webhooks-demo-{os.getuid()}-{DEFAULT_PORT}.lock")
    lock = os.open(path, os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(lock)
        return False
    os.set_inheritable(lock, True)
    return True
