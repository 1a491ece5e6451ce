"""django-cachalot caches queries until Django's cursor writes to their tables."""

import json
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress

from cachalot.api import invalidate
from cachalot.settings import cachalot_settings
from django.contrib.auth.models import Group
from django.db import connections, transaction
from django.test import override_settings
from django.test.utils import CaptureQueriesContext

import webhooks_app
from tests.ecosystem.project import database
from tests.ecosystem.project.case import save
from tests.ecosystem.project.delivering import receive

CASES = []


def shows_an_old_state():
    from webhooks_app.models import Delivery
    from webhooks_app.worker import inline

    pending = Delivery.objects.filter(state="pending")
    with transaction.atomic():
        webhooks_app.emit("order.paid", {})
    inline.fan_out()
    invalidate()
    assert pending.count() == 1
    assert inline.deliver() == 1
    return pending.count() == 1


def check_current_code():
    for is_cachalot_first in (True, False):
        connections.close_all()
        with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
            pool.submit(check_deferred_transactions, is_cachalot_first).result()
    check_cached_tables()


def check_deferred_transactions(is_cachalot_first):
    """The package wraps `Atomic`, as `connect_model()` does. Either wrapper can be the outer one."""

    def serialize(group):
        names = list(Group.objects.values_list("name", flat=True))
        if "invalid" in names:
            raise ValueError
        return names

    if not is_cachalot_first:
        cachalot_settings.unload()
    webhooks_app.connect_model(
        Group, events={"created": "created", "updated": "updated"}, serializer=serialize
    )
    if not is_cachalot_first:
        cachalot_settings.load()
    with transaction.atomic():
        group = Group.objects.create(name="new")
        save(group, name="valid")
    with suppress(ValueError), transaction.atomic():
        save(group, name="invalid")
    assert serialize(group) == ["valid"]
    save(group, name="renamed")
    data = [json.loads(body)["data"] for _, body in database.take_outbox_entries()]
    assert data == [["valid"], ["renamed"]], data
    group.delete()


def check_cached_tables():
    """A delivered event never appears to be pending, and the project's tables are still cached."""
    with receive(["order.*"]):
        for values in ({}, {"CACHALOT_ONLY_CACHABLE_APPS": ["auth", "webhooks_app"]}):
            with override_settings(**values):
                if values:
                    cachalot_settings.load()
                assert not shows_an_old_state(), values
                with CaptureQueriesContext(connections["default"]) as queries:
                    assert Group.objects.count() == Group.objects.count()
                assert len(queries) == 1
