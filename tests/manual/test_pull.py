"""The examples on pulling. `tests/portal/test_consumer_sample.py` runs the portal's Python consumer."""

import json
import os
import shutil
import subprocess

import pytest
from standardwebhooks import Webhook

from tests.support.manual import find_example
from tests.support.pipeline.factories import emit_for
from tests.support.waiting import finishing_requests
from webhooks_app.models import Delivery

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.skipif(not shutil.which("curl"), reason="not run: the pull commands (package curl)")
def test_commands_pull_and_acknowledge_an_event(run_example, live_server, deliver):
    run_example("howto/pull.md", "PULL_ENDPOINTS")
    run_example("howto/pull.md", "urlpatterns")
    created = run_example("howto/pull.md", "create_pull(")
    emit_for("acme", data={"order_id": 7})
    deliver()
    variables = {"ENDPOINT_ID": created.endpoint.public_id, "PULL_TOKEN": created.token, "no_proxy": "*"}

    def run(script, **values):
        command = ["sh", "-euc", script.replace("http://localhost:8000", live_server.url)]
        with finishing_requests():
            result = subprocess.run(
                command, env=os.environ | variables | values, capture_output=True, check=True, timeout=60
            )
        return json.loads(result.stdout)

    pull = find_example("howto/pull.md", "$URL/pull").source
    assert "http://localhost:8000" in pull
    [message] = run(pull)["data"]
    [documented] = json.loads(find_example("howto/pull.md", "ordering_group").source)["data"]
    assert message.keys() == documented.keys()
    assert Webhook(created.secret).verify(message["body"], message["headers"])["data"] == {"order_id": 7}

    url_assignment = pull.splitlines(keepends=True)[0]
    for operation, key in (("extend", "extended"), ("nack", "released")):
        script = url_assignment + find_example("howto/pull.md", f"$URL/{operation}").source
        assert run(script, LEASE_ID=message["lease_id"])[key] == [message["lease_id"]]
    acknowledge = url_assignment + find_example("howto/pull.md", "$URL/ack").source
    assert run(acknowledge, MESSAGE_ID=message["id"])["acknowledged"] == [message["id"]]
    assert Delivery.objects.get().state == "delivered"
