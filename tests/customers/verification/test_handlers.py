"""Each handler from the page receives a real worker's requests in a new project of its framework.

`test_functions.py` covers the other schemes' functions. With `GRID=full`, the handlers also run with those.
"""

import json
import os
import re
import signal
from contextlib import closing
from http.client import HTTPConnection

import pytest
from django.core.management import call_command
from django.db import transaction

from tests.portal.editing import create, portal
from tests.support.net.receiver import Receiver, Reply
from tests.support.pages.stacks import read_stacks
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import emit, endpoints
from webhooks_app.models import Attempt

from .cases import OFFERED_SCHEMES, read_key
from .projects import PROJECTS

__all__ = ["portal"]

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.once]

CELLS = [
    (framework, scheme)
    for framework in PROJECTS
    for scheme in (OFFERED_SCHEMES[framework] if os.environ.get("GRID") == "full" else ["v1"])
]
# New projects of Django and Rails accept this host.
HOST = "shop.localhost"
NAME = "Jürgen 東京"
# Parsing and encoding this again changes its bytes in most languages.
DATA = {"name": NAME, "note": "😊 </b> & \u2028", "total": 1.0, "id": 2**63}


@pytest.fixture(autouse=True)
def _standalone_worker(monkeypatch, settings):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "QUEUE": "poll"}


def deliver(data=DATA):
    """Send an event with `webhooks_run`, and return its first attempt."""
    with transaction.atomic():
        event = emit("order.paid", tenant="acme", data=data)
    call_command("webhooks_run", "--once", "--interval", "0.01")
    return Attempt.objects.get(event_id=event.id, number=1)


def post(project, path, body, headers):
    with closing(HTTPConnection("127.0.0.1", project.port, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("POST", path, body, headers)
        response = connection.getresponse()
        return Reply(response.status, body=response.read())


def read_log(project):
    """Return the server's output, without the escapes in which .NET prints JSON."""
    text = project.log.read_text("utf-8", "replace")
    return re.sub(r"\\u([0-9A-F]{4})", lambda match: chr(int(match[1], 16)), text)


class Customer:
    """Checks what the worker records against what the customer's server prints."""

    def __init__(self, project):
        self.project = project
        self.rejections = 0

    def accepts(self, attempt):
        assert attempt.http_status == 204, self.project.tail(40)
        wait_for(lambda: NAME in read_log(self.project).partition(f"Received {attempt.event_id}")[2])

    def rejects(self, attempt):
        assert attempt.http_status == 401, self.project.tail(40)
        assert f"Received {attempt.event_id}" not in read_log(self.project)
        self.rejections += 1
        wait_for(
            lambda: len(re.findall(r"Rejected a webhook: \w", read_log(self.project))) >= self.rejections
        )


@pytest.mark.parametrize(("framework", "scheme"), CELLS)
def test_handler(portal, configure, framework, scheme):
    configure(PORTAL_SCHEMES=[scheme], REQUIRE_HTTPS=False, TRANSPORT="auto")
    endpoint = create(signing=[scheme])
    page = portal.client.post(f"/portal/{endpoint.public_id}/secret/", {"overlap": "24"}).text
    blocks = read_stacks(page)[framework]
    assert blocks == read_stacks(portal.client.get("/portal/security/").text)[framework]
    path = re.search(rf'(?s){re.escape(framework)}</bdi>.*?<code dir="ltr">(.+?)</code>', page)[1]
    variables = {"WEBHOOK_SECRET": read_key(page), "WEBHOOK_ENDPOINT_ID": endpoint.public_id}

    with Receiver() as proxy, closing(PROJECTS[framework](blocks, variables)) as project:
        configure(EXTRA_PORTS=[project.port, proxy.port], STATIC_HOSTS={HOST: ["127.0.0.1"]})
        proxy_url = f"http://{HOST}:{proxy.port}{path}"
        # Only these schemes sign the URL, which therefore cannot change during the test.
        url = proxy_url if scheme.startswith("rfc9421") else f"http://{HOST}:{project.port}{path}"
        variables["WEBHOOK_URL"] = url
        customer = Customer(project.start())

        def forward(change=lambda body: body):
            """Make the proxy change each body, and capitalize the names of the headers as some proxies do."""

            def relay(sent):
                headers = {name.title(): value for name, value in sent.headers.items()}
                body = change(sent.body)
                return post(project, path, body, {**headers, "Content-Length": str(len(body))})

            proxy.on(path[1:], relay)

        forward()
        if project.csrf_status:
            form = {"Content-Type": "application/x-www-form-urlencoded"}
            assert post(project, "/form", b"a=1", form).status == project.csrf_status
        else:
            assert post(project, "/form", b"{}", {"Content-Type": "application/json"}).status == 200

        # During the first rotation, the server has the new secret.
        endpoints.update(endpoint, url=url)
        customer.accepts(deliver())
        endpoint.secrets.exclude(expires_at=None).delete()
        for name in ("envelope", "cloudevents", "cloudevents-binary"):
            endpoints.update(endpoint, format=name)
            customer.accepts(deliver())
        assert portal.client.post(f"/portal/{endpoint.public_id}/test/").status_code == 302
        assert Attempt.objects.get(trigger=Attempt.Trigger.TEST).http_status == 204
        # Express accepts only 100 kB by default.
        customer.accepts(deliver({**DATA, "padding": "x" * 200_000}))

        # During the second rotation, the server has the old secret.
        endpoints.rotate(endpoint)
        customer.accepts(deliver())

        endpoints.update(endpoint, url=proxy_url, format="envelope")
        customer.accepts(deliver())
        forward(lambda body: body.replace(b"rgen", b"rgem"))
        customer.rejects(deliver())
        forward(lambda body: json.dumps(json.loads(body)).encode())
        customer.rejects(deliver())
        assert post(project, path, b"{}", {"Content-Type": "application/json"}).status == 401

        # The server misses the end of its secret.
        forward()
        endpoints.rotate(endpoint, overlap_hours=0)
        customer.rejects(deliver())
