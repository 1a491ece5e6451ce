"""Servers that other test hosts can reach. Create and start them inside `Host.entered()`."""

import trustme

from scripts.services import PgBouncer, Postgres, Redis

from .hosts import SUBNET

SERVER_ADDRESS = "10.77.0.1"


class NetworkPostgres(Postgres):
    """PostgreSQL with optional TLS."""

    def __init__(self):
        settings = {"listen_addresses": f"127.0.0.1,{SERVER_ADDRESS}", "ssl": "on"}
        super().__init__(durable=False, settings=settings)

    def prepare(self):
        super().prepare()
        certificate = trustme.CA().issue_cert(SERVER_ADDRESS)
        rules = ["local all all trust", "host all all 127.0.0.1/32 trust", f"host all all {SUBNET} trust"]
        files = {
            "pg_hba.conf": "\n".join(rules).encode(),
            "server.crt": certificate.cert_chain_pems[0].bytes(),
            "server.key": certificate.private_key_pem.bytes(),
        }
        for name, content in files.items():
            path = self.data / name
            path.write_bytes(content)
            path.chmod(0o600)
            self._change_owner(path)


class NetworkPgBouncer(PgBouncer):
    """PgBouncer with additional settings. `upstream_host` can be the folder of a Unix socket."""

    def __init__(self, upstream_url, upstream_host, settings=""):
        super().__init__(upstream_url)
        self._upstream_host = upstream_host
        self._settings = settings

    def prepare(self):
        super().prepare()
        path = self.folder / "pgbouncer.ini"
        text = path.read_text().replace("listen_addr = 127.0.0.1", f"listen_addr = {SERVER_ADDRESS}")
        text = text.replace("host=127.0.0.1", f"host={self._upstream_host}")
        path.write_text(f"{text}{self._settings}\n")


class NetworkRedis(Redis):
    def command(self):
        return [*super().command(), "--bind", "127.0.0.1", SERVER_ADDRESS, "--protected-mode", "no"]
