"""Servers that other test hosts can reach. Create and start them inside `Host.entered()`."""

import shutil

import trustme

from scripts.servers.processes import Server, is_listening
from scripts.services import PgBouncer, Postgres, Redis

from .hosts import SUBNET

SERVER_ADDRESS = "10.77.0.1"

_NODE_PROGRAM = """
const [port, upstream] = process.argv.slice(1).map(Number);
const pem = fs.readFileSync("server.pem");
http2.createSecureServer({ key: pem, cert: pem }, (request, response) => {
  const headers = Object.entries(request.headers).filter(([name]) => !name.startsWith(":"));
  const options = { method: "POST", headers: Object.fromEntries(headers) };
  const forwarded = http.request(`http://127.0.0.1:${upstream}${request.url}`, options, (result) => {
    result.resume();
    response.writeHead(result.statusCode).end();
  });
  request.pipe(forwarded.on("error", () => response.destroy()));
}).listen(port, "0.0.0.0");
"""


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


class NodeHttp2(Server):
    """Node.js's `http2` server with its defaults, in front of a loopback port. It rejects HTTP/1.1."""

    name = "node"

    def __init__(self, port, upstream_port, files):
        super().__init__()
        self.port = port
        self._upstream_port = upstream_port
        for name, content in files.items():
            (self.folder / name).write_bytes(content)

    def command(self):
        return [shutil.which("node"), "--eval", _NODE_PROGRAM, str(self.port), str(self._upstream_port)]

    def ready(self):
        return is_listening(self.port)
