"""Celery workers with the wrong and the right master keys share a broker and a database."""

from base64 import b64encode

from tests.e2e.invariants import check


def test_only_the_worker_with_the_right_keys_works(stage):
    stage.endpoint(tenant="t")
    stage.choice.webhooks["MASTER_KEYS"] = [b64encode(b"o" * 32).decode()]
    wrong = stage.worker(concurrency=1)
    del stage.choice.webhooks["MASTER_KEYS"]
    events = stage.emit(5)
    stage.tick()
    stage.until(lambda: "takes no work" in wrong.text(), "the worker logs the reason")
    assert stage.value("SELECT count(*) FROM webhooks_app_event") == 0

    stage.worker(concurrency=1)
    events += stage.emit(5)
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.posts, report.attempts) == (10, 10)
