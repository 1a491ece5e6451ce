"""`webhooks_recover` queues missed events in the foreground or as a background job."""

from datetime import timedelta

import pytest

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from tests.support.commands import run
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.core.states import EXHAUSTED
from webhooks_app.models import AuditEntry, Delivery, Endpoint, Job

pytestmark = pytest.mark.django_db

COMMAND = "webhooks_recover"


def endpoint_with_gaps() -> Endpoint:
    row = make_endpoint()
    for hours in (3, 9):
        make_delivery(row, make_event(age=timedelta(hours=hours)), state=EXHAUSTED)
    make_event(age=timedelta(days=20))
    return row


def test_prints_queued_count():
    row = endpoint_with_gaps()
    assert run(COMMAND, row.public_id, "--since", "4h").out == "1\n"
    assert run(COMMAND, row.public_id, "--since", "12h", "--until", "8h").out == "1\n"
    assert run(COMMAND, row.public_id, "--since", "19d").out == "0\n"
    assert run(COMMAND, row.public_id, "--earliest").out == "1\n"
    assert Delivery.objects.filter(state="pending").count() == 3
    assert AuditEntry.objects.latest("pk").actor_id == COMMAND


def test_background_prints_the_job_id():
    result = run(COMMAND, endpoint_with_gaps().public_id, "--since", "1d", "--background")
    job = Job.objects.get()
    assert (result.code, result.out, job.state) == (0, f"{job.public_id}\n", "queued")


@pytest.mark.parametrize(
    "arguments",
    [["--since", "yesterday"], ["--earliest", "--until", "1h"], ["--since", "1h", "--until", "2h"]],
)
def test_invalid_arguments(arguments):
    result = run(COMMAND, make_endpoint().public_id, *arguments)
    assert (result.code, result.out) == (1, "")
    assert result.fault


def test_unknown_and_disabled_endpoints(monkeypatch):
    assert "no such endpoint" in run(COMMAND, "whk_unknown", "--since", "1h").fault
    row = endpoint_with_gaps()
    disable(OPERATOR, row)
    assert "Enable it" in run(COMMAND, row.public_id, "--since", "1h").fault
