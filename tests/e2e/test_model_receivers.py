"""A task that a `post_save` receiver starts finds the row of a connected model."""

from django.contrib.auth.models import Group
from django.db.models.signals import post_save

from tests.e2e.host_tasks import LOOK_UP
from tests.e2e.settings import ALIAS
from tests.support.waiting import wait_for
from webhooks_app import connect_model

ROW_COUNT = 200


def test_celery_worker_finds_every_row(stage, request):
    record = stage.folder / "found"
    record.touch()
    started = []

    def start_task(instance, **_):
        """Return only when the task has run, so that a later commit cannot win the race."""
        started.append(instance.pk)
        stage.send(LOOK_UP, instance.pk, str(record))
        wait_for(lambda: len(record.read_text().split()) == len(started))

    stage.endpoint()
    stage.worker()
    post_save.connect(start_task, sender=Group)
    request.addfinalizer(lambda: post_save.disconnect(start_task, sender=Group))
    connect_model(Group, events={"created": "order.created"}, serializer=str, tenant=lambda _: "t")
    for number in range(ROW_COUNT):
        Group.objects.using(ALIAS).create(name=str(number))
    assert record.read_text().split() == ["1"] * ROW_COUNT
    stage.settle()
    assert stage.value("SELECT count(*) FROM webhooks_app_attempt") == ROW_COUNT
