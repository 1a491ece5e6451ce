"""A mock AWS server (moto) that accepts any credentials and stores everything in memory."""

import importlib.util
import sys
from collections.abc import Mapping, Sequence

from scripts.servers.processes import Server, ServerError, ask


class Aws(Server):
    """All AWS services on one free loopback port. Takes about 2 seconds to start."""

    name = "aws"

    def __init__(self) -> None:
        if importlib.util.find_spec("moto") is None:
            raise ServerError("moto is not installed")
        super().__init__()
        self.account = None  # Other users may be unable to run this interpreter.
        self.url = f"http://127.0.0.1:{self.port}"

    def command(self) -> Sequence[str]:
        return [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(self.port)]

    def environment(self) -> Mapping[str, str]:
        # Otherwise, moto treats the first label of the hostname as a bucket name.
        return {"S3_IGNORE_SUBDOMAIN_BUCKETNAME": "true"}

    def ready(self) -> bool:
        return ask(self.port, b"GET /moto-api/ HTTP/1.0\r\n\r\n").startswith(b"HTTP/1.")
