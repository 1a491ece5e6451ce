"""A site that embeds the portal, and a proxy that terminates TLS in front of the portal."""

import json
import ssl
import threading
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import trustme

from tests.browser.scene import OPERATOR
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.access.portal_links import create_link

SPARE_LINKS = 5
# Like the React component in the manual, this script requests a new link whenever the session ends.
RENEW = """<script>portal.addEventListener("ended", async () => {
  portal.setAttribute("src", await (await fetch("/portal-link", {method: "POST"})).text());
})</script>"""


class Sites(ThreadingHTTPServer):
    """Serves the shop at shop.localhost, and forwards requests for localhost to Django."""

    def __init__(self, django_url):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.django_address = urlsplit(django_url).netloc
        self.shop = f"https://shop.localhost:{self.server_port}"
        self.portal = f"https://localhost:{self.server_port}"
        self.page = ""
        self.renewals = 0
        self.links = [self.create_link() for _ in range(SPARE_LINKS)]
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        trustme.CA().issue_cert("localhost", "shop.localhost").configure_cert(context)
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def create_link(self, tenant_id="acme"):
        link = create_link(OPERATOR, tenant_id=tenant_id, permissions=["webhooks:manage"])
        return f"{self.portal}/portal/enter/{link.token}/"

    def embed(self, attributes="", *, head="", renew=False):
        """Put a new link on the shop's page. The page counts the events in `endings` and `blocks`."""
        self.page = f"""<!doctype html><html lang="en"><title>Shop</title>
        <meta name="viewport" content="width=device-width, initial-scale=1">{head}
        <script src="{self.portal}/static/webhooks_app/portal.js"></script>
        <body style="margin: 0; font-family: sans-serif"><h1 style="margin: 16px">Shop</h1>
        <webhook-portal id="element" src="{self.links.pop()}" {attributes}></webhook-portal>
        <script>var portal = document.getElementById("element"), endings = 0, blocks = 0;
        portal.addEventListener("blocked", () => blocks++);
        portal.addEventListener("ended", () => endings++)</script>{RENEW if renew else ""}"""

    def handle_error(self, request, client_address):
        """Ignore the connections that the browser abandons."""


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.headers["Host"].startswith("localhost"):
            self._forward()
        elif self.path == "/portal-link":
            self.server.renewals += 1
            self._send(200, [], self.server.links.pop().encode())
        else:
            page = self.server.page if self.path == "/" else "<!doctype html><title>Other page</title>"
            self._send(200, [("Content-Type", "text/html; charset=utf-8")], page.encode())

    def do_POST(self):
        self.do_GET()

    def _forward(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {**self.headers, "X-Forwarded-Proto": "https"}
        with closing(HTTPConnection(self.server.django_address, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request(self.command, self.path, body, headers)
            response = connection.getresponse()
            self._send(response.status, response.getheaders(), response.read())

    def _send(self, status, headers, body):
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        """Suppress request logging."""


@contextmanager
def serve_sites(django_url):
    with Sites(django_url) as sites:
        thread = threading.Thread(target=sites.serve_forever, args=[0.05])
        thread.start()
        try:
            yield sites
        finally:
            sites.shutdown()
            thread.join()


def write_preferences(profile, preferences):
    """Store Chromium's settings in a new profile directory, as its settings page does."""
    (profile / "Default").mkdir(parents=True)
    (profile / "Default" / "Preferences").write_text(json.dumps({"profile": preferences}))
