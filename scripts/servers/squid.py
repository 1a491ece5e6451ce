"""A private Squid."""

import re
from collections.abc import Sequence
from pathlib import Path

from scripts.servers.processes import Server, ServerError, find_daemon, is_listening

USERNAME = "sender"
PASSWORD = "secret"


class Squid(Server):
    """Squid on a free loopback port. It requires a login, and opens tunnels only to `allowed_port`."""

    name = "squid"

    def __init__(self, allowed_port: int) -> None:
        program = find_daemon("squid")
        if program is None:
            raise ServerError("Squid is not installed (package squid)")
        super().__init__()
        self.program = program
        self.allowed_port = allowed_port
        self.url = f"http://{USERNAME}:{PASSWORD}@localhost:{self.port}"

    def prepare(self) -> None:
        password_hash = self.run(["openssl", "passwd", "-apr1", PASSWORD])
        (self.folder / "users").write_text(f"{USERNAME}:{password_hash}")
        helper = Path(self.program).resolve().parents[1] / "lib/squid/basic_ncsa_auth"
        lines = [
            f"http_port 127.0.0.1:{self.port}",
            "visible_hostname localhost",
            "pid_filename none",
            "pinger_enable off",
            "shutdown_lifetime 0 seconds",
            "max_filedescriptors 1024",
            "cache deny all",
            f"cache_log {self.folder}/cache.log",
            "logformat tunnels %rm %ru %>Hs",
            f"access_log stdio:{self.folder}/access.log tunnels",
            f"auth_param basic program {helper} {self.folder}/users",
            "acl users proxy_auth REQUIRED",
            f"acl receiver port {self.allowed_port}",
            "http_access deny !users",
            "http_access allow receiver",
            "http_access deny all",
        ]
        (self.folder / "squid.conf").write_text("\n".join(lines) + "\n")

    def command(self) -> Sequence[str]:
        # Instances with the same service name would share their memory segments.
        return [self.program, "-N", "-d1", "-n", f"squid{self.port}", "-f", str(self.folder / "squid.conf")]

    def ready(self) -> bool:
        return is_listening(self.port)

    def read_tunnels(self) -> list[tuple[str, int]]:
        """Return the host and status of each tunnel request. An open tunnel is logged when it closes."""
        lines = re.findall(
            r"^CONNECT (\S+):\d+ (\d+)$", (self.folder / "access.log").read_text(), re.MULTILINE
        )
        return [(host, int(status)) for host, status in lines]
