"""Follow the manual's steps for changing and retiring an event type, with workers of each project version."""

import json
import shlex

import pytest

from tests.support.manual import find_example
from webhooks_app import endpoints

from .project_releases import PAGE, Release, stop

EMAIL = "buyer@example.com"
V1 = {"order_id": 7, "total": "12.50"}
V2 = {"order_id": 7, "amount": "12.50"}


@pytest.fixture
def old(stage):
    stage.choice.webhooks["QUEUE"] = "poll"
    release = Release(stage, "old", "The customer has paid.")
    release.schemas("lock")
    return release


def read_data(stage, name):
    return [json.loads(post.body)["data"] for post in stage.receiver.at(name)]


@pytest.mark.parametrize("is_worker_first", [True, False])
def test_change_a_payload(stage, old, is_worker_first):
    stage.endpoint("existing")
    paused = endpoints.pause(stage.endpoint("paused"))
    old_worker = old.start_worker()

    new = Release(stage, "new", "OrderPaidV2", "def convert", "PAYLOAD_CONVERTER")
    command = shlex.split(find_example(PAGE, "--to 1 --only").source)[2:]
    assert shlex.join(command[:-1]) in new.schemas("check")
    new.schemas("lock")
    new.manage(*command)
    stage.endpoint("later")
    if is_worker_first:
        stop(old_worker)
        new.start_worker()
    old.emit({**V1, "email": EMAIL})
    stage.until(lambda: stage.open() == 1, "only the paused endpoint's delivery is pending")
    assert "version 1 of order.paid, but not yet version 2: 1," in new.manage("webhooks_doctor", status=None)
    new.emit({**V2, "contact": EMAIL})
    if not is_worker_first:
        attempts = "SELECT count(*) FROM webhooks_app_attempt"
        stage.until(lambda: stage.value(attempts) >= 4, "the old worker has tried the new event")
        stop(old_worker)
        assert read_data(stage, "existing") == [V1]
        new.start_worker()
    endpoints.resume(paused)
    stage.settle()

    assert read_data(stage, "existing") == read_data(stage, "paused") == [V1, V1]
    assert read_data(stage, "later") == [V1, V2]
    assert "not yet version 2" not in new.manage("webhooks_doctor", status=None)


def test_retire_a_type(stage, old):
    endpoint = endpoints.pause(stage.endpoint(events=["order.paid"]))
    old_worker = old.start_worker()
    old.emit({**V1, "email": EMAIL})

    new = Release(stage, "new", "The customer has paid.")
    apps = new.folder / "shop/apps.py"
    source = apps.read_text()
    apps.write_text(source.replace('"order.paid"', '"order.settled"'))
    assert "retired=True" in new.schemas("check", status=1)
    apps.write_text(source.replace('"order.paid",', '"order.paid", retired=True,'))
    new.schemas("check")
    new.schemas("lock")
    stop(old_worker)
    new.start_worker()
    assert "retired type order.paid" in new.emit({**V1, "email": EMAIL})
    endpoints.resume(endpoint)
    stage.settle()

    assert read_data(stage, "a") == [V1, V1]
