"""Runs a server process with a private directory and port, and guarantees its cleanup."""

import contextlib
import os
import pwd
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

GUARD = Path(__file__).with_name("guard.py")
# These ports are below the kernel's ephemeral range, so a restarted server finds its port still free.
# A port stays unbound while its server starts, so parallel test processes choose from separate shares.
_SHARE = int(os.environ.get("PYTEST_XDIST_WORKER", "gw3").removeprefix("gw")) % 4
PORTS = range(20_000 + _SHARE, 32_000, 4)
# A cluster chooses all of its ports before its nodes bind them, so recent ports are not returned again.
_recent_ports: deque[int] = deque(maxlen=1_000)


class ServerError(RuntimeError):
    """A server did not start, or its program is not installed."""


def free_port() -> int:
    """Return an unused loopback port."""
    for port in random.SystemRandom().sample(PORTS, 200):
        if port in _recent_ports:
            continue
        with contextlib.closing(socket.socket()) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            with contextlib.suppress(OSError):
                probe.bind(("127.0.0.1", port))
                _recent_ports.append(port)
                return port
    raise ServerError("no free port on loopback")


def find_daemon(name: str) -> str | None:
    """Return the path of a program that Debian installs outside an ordinary user's PATH."""
    return shutil.which(name, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")


def is_listening(port: int) -> bool:
    """Return whether a loopback port accepts connections."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1.0):
        return True
    return False


def account() -> pwd.struct_passwd | None:
    """Return the unprivileged account that servers run under, or None when we are not root."""
    if os.geteuid() != 0:
        return None
    for name in ("postgres", "nobody"):
        with contextlib.suppress(KeyError):
            return pwd.getpwnam(name)
    raise ServerError("Starting servers as root requires a user named 'postgres' or 'nobody'.")


def descendants(pid: int) -> list[int]:
    """Return `pid` and its descendants. A process group would miss PostgreSQL's backends."""
    children: dict[int, list[int]] = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # The process has just exited.
            parent = int((folder / "stat").read_text().rpartition(")")[2].split()[1])
            children.setdefault(parent, []).append(int(folder.name))
    pids = [pid]
    for process_id in pids:
        pids.extend(children.get(process_id, ()))
    return pids


def signal_tree(pid: int, number: signal.Signals) -> None:
    """Send a signal to a process and its descendants, parents first."""
    for process_id in descendants(pid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(process_id, number)


def _has_exited(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return True


def wait_until(check: Callable[[], bool], *, seconds: float, every: float = 0.02) -> bool:
    """Poll until `check()` is true. Return False after a timeout of `seconds`."""
    deadline = time.monotonic() + seconds
    while not check():
        if time.monotonic() >= deadline:
            return False
        time.sleep(every)
    return True


class Server:
    """A private server. Use it as a context manager, or call `start()` and `close()`.

    The directory and port are preserved across `stop()`, `kill()` and `start()`. `close()` removes the
    directory. If the current process dies, even from SIGKILL, a guard process stops the server and removes
    the directory.
    """

    name = "server"
    stop_signal = signal.SIGTERM
    start_seconds = 30.0
    stop_seconds = 10.0

    def __init__(self) -> None:
        self.port = free_port()
        self.folder = Path(tempfile.mkdtemp(prefix=f"wh-{self.name}-"))
        self.log = self.folder / "server.log"
        self.account = account()
        self._process: subprocess.Popen[bytes] | None = None
        self._guard: subprocess.Popen[bytes] | None = None
        self._change_owner(self.folder)

    url: str

    def command(self) -> Sequence[str]:
        """Return the command that runs the server in the foreground."""
        raise NotImplementedError

    def environment(self) -> Mapping[str, str]:
        """Return variables added to the server's environment."""
        return {}

    def prepare(self) -> None:
        """Create the files that the server needs. Called before every start."""

    def ready(self) -> bool:
        """Return whether the server responds."""
        raise NotImplementedError

    @property
    def pid(self) -> int:
        """The main process."""
        if self._process is None:
            raise ServerError(f"{self.name} is not running")
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether the main process is alive, even if it is suspended."""
        return self._process is not None and self._process.poll() is None

    def start(self) -> Self:
        """Start the server and wait until it responds.

        Raises:
            ServerError: The server exited or timed out. The message includes the end of its log.
        """
        if self.running:
            return self
        self.prepare()
        with self.log.open("ab") as out:
            self._process = self.spawn(self.command(), stdout=out, stderr=subprocess.STDOUT)
        self._guard = self._start_guard(self._process.pid)
        if not wait_until(lambda: self.ready() or not self.running, seconds=self.start_seconds):
            self.kill()
        if not self.running:
            raise ServerError(f"{self.name} did not start:\n{self.tail()}")
        return self

    def stop(self) -> None:
        """Stop the server gracefully, and send SIGKILL if that times out."""
        if self._process is None:
            return
        if self.running:
            self.thaw()
            self._process.send_signal(self.stop_signal)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(self.stop_seconds)
        self.kill()

    def kill(self) -> None:
        """Simulate a crash by sending SIGKILL to the server and its descendants."""
        if self._process is None:
            return
        pids = descendants(self._process.pid)
        signal_tree(self._process.pid, signal.SIGKILL)
        self._process.wait()
        # PostgreSQL does not start while a killed backend is still attached to the shared memory.
        wait_until(lambda: all(map(_has_exited, pids)), seconds=self.stop_seconds)
        self._process = None
        self._stop_guard()

    def restart(self) -> Self:
        """Stop and start again, with the same folder and port."""
        self.stop()
        return self.start()

    def freeze(self) -> None:
        """Suspend the server with SIGSTOP. Connections stay open but get no response."""
        signal_tree(self.pid, signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume a suspended server."""
        signal_tree(self.pid, signal.SIGCONT)

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspend the server while the block runs."""
        self.freeze()
        try:
            yield
        finally:
            self.thaw()

    def close(self) -> None:
        """Stop the server and remove its directory."""
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)

    def tail(self, lines: int = 20) -> str:
        """Return the end of the server's log."""
        if not self.log.exists():
            return ""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])

    def spawn(self, command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a program in a new session as the server's unprivileged user."""
        if self.account is not None:
            options |= {"user": self.account.pw_uid, "group": self.account.pw_gid, "extra_groups": []}
        environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "LANG": "C.UTF-8",
            "HOME": str(self.folder),
            **self.environment(),
        }
        return subprocess.Popen(
            command,
            cwd=self.folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            start_new_session=True,
            **options,
        )

    def run(self, command: Sequence[str]) -> str:
        """Run a helper program as the server's account; raise ServerError when it fails."""
        process = self.spawn(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output = process.communicate()[0].decode(errors="replace")
        if process.returncode:
            raise ServerError(f"{command[0]} failed:\n{output}")
        return output

    def _change_owner(self, path: Path) -> None:
        if self.account is not None:
            os.chown(path, self.account.pw_uid, self.account.pw_gid)

    def _start_guard(self, pid: int) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-S", "-E", str(GUARD), str(pid), str(self.folder)]
        return subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)

    def _stop_guard(self) -> None:
        if self._guard is None:
            return
        with contextlib.suppress(OSError):
            self._guard.communicate(b"done")
        self._guard = None

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *exc_info: object) -> None:
        self.close()


def ask(port: int, request: bytes, *, seconds: float = 1.0) -> bytes:
    """Send bytes to a loopback port and return the first response, or empty bytes if there is none."""
    address = ("127.0.0.1", port)
    with contextlib.suppress(OSError), socket.create_connection(address, timeout=seconds) as connection:
        connection.sendall(request)
        return connection.recv(512)
    return b""
