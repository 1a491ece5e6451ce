"""A backfill gives a new receiver exactly its tenant's rows, although they change and the worker dies."""

import json
import random
import sqlite3
import sys
from contextlib import closing

import pytest

from tests.e2e import copied_users
from tests.e2e.copied_users import ROW_COUNT, select_users
from tests.e2e.processes import Process
from tests.e2e.run_command import run_command
from tests.e2e.stage import SHORT_LEASE
from tests.support.manual import find_example
from webhooks_app import endpoints
from webhooks_app.models import Event, Job

pytestmark = pytest.mark.long
PATIENCE_SECONDS = 600


class Writer(Process):
    name = "writer"
    ready_mark = "Writing"

    def command(self):
        return [sys.executable, "-m", "tests.e2e.copied_users", self.log.name]


def read_bodies(stage, endpoint):
    return [json.loads(post.body) for post in stage.receiver.posts if post.endpoint_id == endpoint.public_id]


def build_copy(bodies, folder):
    """Run the manual's receiver. Its database is in memory, because it opens the file for each statement."""
    namespace = {}
    with pytest.MonkeyPatch.context() as patch, closing(sqlite3.connect(":memory:")) as database:
        patch.chdir(folder)
        find_example("howto/copy.md", "# comments.py").run(namespace)
        database.execute(*namespace["execute"]("SELECT sql FROM sqlite_master WHERE type = 'table'"))
        namespace["execute"] = lambda *arguments: database.execute(*arguments).fetchone()
        for body in bodies:
            namespace["store_event"](body)
        rows = filter(None, map(namespace["get_comment"], {body["data"]["id"] for body in bodies}))
        return {row["id"]: row["text"] for row in rows}


def test_copy_is_exact_in_any_order_of_arrival(stage):
    user = select_users().model
    select_users().bulk_create(
        user(username=number, last_name="t" if number < ROW_COUNT else "other")
        for number in range(ROW_COUNT + 500)
    )
    copied_users.connect()
    stage.choice.constants |= {
        "tests.e2e.copied_users:ROW_COUNT": ROW_COUNT,
        "webhooks_app.actions.jobs.runner:CLAIM_SECONDS": 10.0,
        "webhooks_app.connect.backfill:CLOCK_MARGIN": 0.002,
    }
    options = {"events": ["comment.*"], "policy_overrides": {**SHORT_LEASE, "total_timeout": 5.0}}
    second = stage.endpoint("second", **options)
    writers = [Writer(stage.folder, stage.choice).start() for _ in range(2)]
    for writer in writers:
        stage.keep(writer)
    worker = run_command(stage)
    new = stage.endpoint("new", **options)
    jobs = Job.objects.filter(pk=endpoints.backfill(new).pk)
    stage.until(jobs.filter(done__gt=ROW_COUNT // 4).exists, "progress", seconds=PATIENCE_SECONDS)
    worker.kill()
    assert jobs.get().finished_at is None
    run_command(stage)
    stage.until(
        jobs.filter(state="succeeded", failed=0).exists, "the job", seconds=PATIENCE_SECONDS, every=0.2
    )
    for writer in writers:
        assert writer.running, writer.text()
        writer.kill()
    stage.settle(PATIENCE_SECONDS)

    stored = dict(select_users().filter(last_name="t").values_list("pk", "first_name"))
    bodies = read_bodies(stage, new)
    live = [body for body in bodies if "backfill" not in body]
    backfilled = {body["id"]: body for body in bodies if "backfill" in body}
    assert len({body["data"]["id"] for body in backfilled.values()}) == len(backfilled) == jobs.get().done
    assert {body["type"] for body in live} == {"comment.created", "comment.updated", "comment.deleted"}
    assert any(stored.get(body["data"]["id"]) != body["data"]["text"] for body in backfilled.values())
    for arrivals in (bodies, [*live, *backfilled.values()], random.sample(bodies, len(bodies))):
        assert build_copy(arrivals, stage.folder) == stored

    received = {body["id"]: body for body in read_bodies(stage, second)}
    events = Event.objects.filter(tenant_id="t", backfill_endpoint_id=None)
    assert received.keys() == set(events.values_list("public_id", flat=True))
    numbers = {(body["sequence_id"], body["sequence"]) for body in received.values()}
    assert all(number == 1 or (sequence_id, number - 1) in numbers for sequence_id, number in numbers)
