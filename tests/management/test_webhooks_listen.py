"""`webhooks_listen` signs a running service's events and forwards them to a local receiver."""

import json
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
import standardwebhooks
from django.core.management import CommandError, call_command
from django.db import transaction

from tests.support.actions.builders import OPERATOR
from tests.support.clocks import replace_time_function
from tests.support.net.servers import Connection, Server, reply
from webhooks_app import emit
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.management.commands import webhooks_listen
from webhooks_app.models import Event
from webhooks_app.pipeline.events.payloads import read_payloads
from webhooks_app.worker import inline

SECRET = "whsec_" + "QUJD" * 8


def respond(connection: Connection) -> None:
    connection.read()
    connection.write(reply("200 OK", "Grüße".encode("latin-1"), "Content-Type: text/plain; charset=latin1"))


@pytest.mark.django_db(transaction=True)
def test_new_events_are_forwarded(live_server: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    (tmp_path / "netrc").write_text("default login someone password something")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    new_key = create_api_key(
        OPERATOR, scope="tenant", scope_id="acme", permissions=["events:write", "webhooks:read"]
    )
    receiver, out, polls = Server(respond), StringIO(), iter(range(1000))

    def between(seconds: float) -> None:
        """Simulate activity in the service between polls."""
        with transaction.atomic():
            emit("order.paid" if next(polls) else "user.made", {"n": 1}, tenant="acme", owner=("order", 1))
        inline.fan_out()

    replace_time_function(monkeypatch, "sleep", between)
    to = f"http://127.0.0.1:{receiver.port}/in"
    options = {"api": f"{live_server.url}/webhooks", "key": new_key.key, "secret": SECRET}
    call_command("webhooks_listen", to, events="order.*", count=2, stdout=out, **options)
    receiver.close()
    first, second = receiver.requests
    head = dict(line.split(": ", 1) for line in first[0].decode().split("\r\n")[1:] if line)
    headers = {name.lower(): value for name, value in head.items()}
    assert "authorization" not in headers
    event = standardwebhooks.Webhook(SECRET).verify(first[1], headers)
    assert (event["type"], event["data"], event["tenant_id"]) == ("order.paid", {"n": 1}, "acme")
    sent = read_payloads("default", [Event.objects.get(public_id=event["id"]).pk]).popitem()[1].body
    assert event["sequence_id"] == json.loads(sent)["sequence_id"]
    assert json.loads(second[1])["id"] != event["id"]
    assert out.getvalue().count("order.paid") == 2
    assert "200 Grüße" in out.getvalue()


def test_errors_are_reported(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.delenv(webhooks_listen.API_KEY_VARIABLE, raising=False)
    for options, expected in (
        ({}, "WEBHOOKS_API_KEY"),
        ({"key": "k", "secret": "x"}, "whsec_"),
        ({"key": "k"}, "Could not read events"),
    ):
        with pytest.raises(CommandError, match=expected):
            call_command(
                "webhooks_listen",
                "http://127.0.0.1:9/",
                api="http://127.0.0.1:9",
                stdout=StringIO(),
                **options,
            )
