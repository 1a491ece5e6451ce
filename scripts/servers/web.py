"""Private nginx, Apache and HAProxy servers, which terminate TLS in front of another loopback server."""

import os
import re
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from scripts.servers.processes import Server, ServerError, find_daemon, is_listening, wait_until

_LOG_LINE = re.compile(r"^request (\d+) (\S+) (\S+) (\d{3}) HTTP/(\S+)$", re.MULTILINE)


class LoggedRequest(NamedTuple):
    """A line of an access log. `generation` is the number of reloads before the server read the request."""

    generation: int
    attempt_id: str
    path: str
    status: int
    version: str


class WebServer(Server):
    """A web server on a free loopback port.

    Args:
        upstream_port: The loopback port to which requests are forwarded.
        files: The content of `server.pem`, which has the key and the certificate chain, and of any other
            files that the directives name.
        http2: Whether the server offers HTTP/2.
        directives: Additional configuration for the site.
    """

    package: str
    reload_signal: signal.Signals

    def __init__(
        self, upstream_port: int, files: Mapping[str, bytes], *, http2: bool, directives: str = ""
    ) -> None:
        program = find_daemon(self.name)
        if program is None:
            raise ServerError(f"{self.name} is not installed (package {self.package})")
        super().__init__()
        self.program = program
        self.upstream = f"127.0.0.1:{upstream_port}"
        self.http2 = http2
        self.directives = directives
        self.generation = 0
        self.url = f"https://127.0.0.1:{self.port}"
        self.config = self.folder / "server.conf"
        self.access_log = self.folder / "access.log"
        for name, content in files.items():
            (self.folder / name).write_bytes(content)

    def format_config(self) -> str:
        """Return the configuration file."""
        raise NotImplementedError

    def prepare(self) -> None:
        self.config.write_text(self.format_config())

    def ready(self) -> bool:
        return is_listening(self.port)

    def reload(self) -> None:
        """Start a graceful reload. Later requests are logged with the next generation."""
        self.generation += 1
        self.prepare()
        os.kill(self.pid, self.reload_signal)

    def read_requests(self) -> list[LoggedRequest]:
        """Return the requests that the server has logged."""
        return [
            LoggedRequest(int(generation), attempt_id, path, int(status), version)
            for generation, attempt_id, path, status, version in _LOG_LINE.findall(
                self.access_log.read_text()
            )
        ]


class Nginx(WebServer):
    """nginx. The directives can use the rate limiter `five_per_second`."""

    name = package = "nginx"
    reload_signal = signal.SIGHUP

    def command(self) -> Sequence[str]:
        return [self.program, "-e", "stderr", "-p", str(self.folder), "-c", str(self.config)]

    def format_config(self) -> str:
        modules = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        return f"""
            daemon off;
            pid nginx.pid;
            events {{ worker_connections 4096; }}
            http {{
                {" ".join(f"{module}_temp_path {module};" for module in modules)}
                log_format requests
                    'request {self.generation} $http_webhook_delivery_id $uri $status $server_protocol';
                access_log {self.access_log} requests;
                limit_req_zone $server_port zone=five_per_second:1m rate=5r/s;
                server {{
                    listen 127.0.0.1:{self.port} ssl {"http2" if self.http2 else ""};
                    ssl_certificate server.pem;
                    ssl_certificate_key server.pem;
                    ssl_protocols TLSv1.2 TLSv1.3;
                    {self.directives}
                    location / {{ proxy_pass http://{self.upstream}; }}
                }}
            }}
        """


class Apache(WebServer):
    """The Apache HTTP Server, with the modules in Debian's location."""

    name = "apache2"
    package = "apache2-bin"
    reload_signal = signal.SIGUSR1
    modules = ("mpm_event", "authz_core", "ssl", "http2", "proxy", "proxy_http")

    def command(self) -> Sequence[str]:
        return [self.program, "-d", str(self.folder), "-f", str(self.config), "-DFOREGROUND"]

    def format_config(self) -> str:
        folder = Path(self.program).resolve().parents[1] / "lib/apache2/modules"
        modules = "\n".join(f"LoadModule {name}_module {folder}/mod_{name}.so" for name in self.modules)
        return f"""
            {modules}
            ServerName localhost
            DefaultRuntimeDir .
            PidFile apache.pid
            ErrorLog "|/bin/cat"
            CustomLog {self.access_log} "request {self.generation} %{{webhook-delivery-id}}i %U %>s %H"
            Listen 127.0.0.1:{self.port}
            <VirtualHost 127.0.0.1:{self.port}>
                Protocols {"h2" if self.http2 else ""} http/1.1
                SSLEngine on
                SSLCertificateFile server.pem
                ProxyPass / http://{self.upstream}/
                {self.directives}
            </VirtualHost>
        """


class HAProxy(WebServer):
    """HAProxy. The directives continue the `bind` line, so others must start with a line break."""

    name = package = "haproxy"
    reload_signal = signal.SIGUSR2

    def prepare(self) -> None:
        self.access_log = self.log  # HAProxy cannot write to a file.
        super().prepare()

    def command(self) -> Sequence[str]:
        return [self.program, "-W", "-db", "-f", str(self.config)]

    def reload(self) -> None:
        """Repeat the signal, which the master process ignores for a moment after it has started a worker."""
        super().reload()
        for _ in range(10):
            if wait_until(lambda: self.log.read_text().count("New worker") > self.generation, seconds=3):
                return
            os.kill(self.pid, self.reload_signal)
        raise ServerError(f"{self.name} did not reload:\n{self.tail()}")

    def format_config(self) -> str:
        protocols = "h2,http/1.1" if self.http2 else "http/1.1"
        lines = f"""
            global
                maxconn 200
                nbthread 1
                log stdout format raw local0
            listen site
                mode http
                log global
                log-format "request {self.generation} %[capture.req.hdr(0)] %HPO %ST %HV"
                capture request header webhook-delivery-id len 64
                timeout connect 60s
                timeout client 120s
                timeout server 120s
                bind 127.0.0.1:{self.port} ssl crt server.pem alpn {protocols} {self.directives}
                server upstream {self.upstream}
        """
        return lines.rstrip() + "\n"
