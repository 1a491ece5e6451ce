"""Installs missing Debian packages, or prints the install command when not running as root."""

import fcntl
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO

# The deadline of each installation, because a download can hang.
INSTALL_TIMEOUT_SECONDS = 900
# Debian's packages ask this script whether they may start their services. The exit code 101 forbids it.
SERVICE_POLICY = Path("/usr/sbin/policy-rc.d")
CONFIGURATION = Path("/etc")
# The links with which systemd and System V init start a service at boot.
BOOT_LINKS = ("systemd/system/*.wants/*", "rc?.d/S*")


def find_boot_links() -> set[Path]:
    """Return the links that enable the machine's services."""
    return {link for pattern in BOOT_LINKS for link in CONFIGURATION.glob(pattern)}


@contextmanager
def services_forbidden() -> Iterator[None]:
    """Keep packages from starting system services, now or at the next boot.

    If the machine has its own policy, that decides whether they start now.
    """
    earlier_links = find_boot_links()
    has_own_policy = os.path.lexists(SERVICE_POLICY)
    try:
        if not has_own_policy:
            SERVICE_POLICY.write_text("#!/bin/sh\nexit 101\n")
            SERVICE_POLICY.chmod(0o755)
        yield
    finally:
        if not has_own_policy:
            SERVICE_POLICY.unlink(missing_ok=True)
        for link in find_boot_links() - earlier_links:
            link.unlink(missing_ok=True)


def install(packages: Sequence[str]) -> bool:
    """Install packages with apt-get and return whether it succeeded. Without root, only print the command."""
    command = f"apt-get install {' '.join(packages)}"
    apt = shutil.which("apt-get")
    if os.geteuid() != 0 or apt is None:
        print(f"missing: {', '.join(packages)}. Install with: sudo {command}", flush=True)
        return False
    print(f"installing with apt-get: {', '.join(packages)}", flush=True)
    deadline = time.monotonic() + INSTALL_TIMEOUT_SECONDS
    with Path(apt).open("rb") as lock:
        # Several test processes can need a package at once, and apt-get fails instead of waiting.
        if not _acquire_lock(lock, deadline):
            print(describe_timeout("another installation"), flush=True)
            return False
        try:
            with services_forbidden():  # The tests start their own servers.
                return _run_apt(packages, command, deadline)
        except subprocess.TimeoutExpired:
            print(describe_timeout(command), flush=True)
            return False


def describe_timeout(installation: str) -> str:
    """Return the message for an installation that missed its deadline."""
    return f"{installation} did not finish within {INSTALL_TIMEOUT_SECONDS} seconds"


def _acquire_lock(file: IO[bytes], deadline: float) -> bool:
    while time.monotonic() < deadline:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            time.sleep(0.1)
        else:
            return True
    return False


def _run_apt(packages: Sequence[str], command: str, deadline: float) -> bool:
    # Without systemd, RUNLEVEL=1 keeps services from starting even if the machine's policy allows them.
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "RUNLEVEL": "1"}
    for arguments in (["update"], ["install", "-y", "--no-install-recommends", *packages]):
        with subprocess.Popen(
            ["apt-get", "-qq", "-o", "Dpkg::Use-Pty=0", *arguments],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as process:
            output = _read_output(process, deadline)
        if process.returncode:
            print(f"{command} failed:\n{output[-2000:]}", flush=True)
            return False
    return True


def _read_output(process: subprocess.Popen[str], deadline: float) -> str:
    """Wait for apt-get, or stop its whole process group, because a remaining dpkg could start services."""
    try:
        return process.communicate(timeout=deadline - time.monotonic())[0]
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        raise
    except KeyboardInterrupt:
        os.killpg(process.pid, signal.SIGINT)
        raise
