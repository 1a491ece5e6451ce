"""django-cachalot caches queries until Django's cursor writes to their tables."""

import json
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress

from cachalot.api import invalidate
from cachalot.settings import cachalot_settings
from django.apps import apps
from django.contrib.auth.models import Group
from django.core.checks import run_checks
from django.db import connections, transaction
from django.test import override_settings

import webhooks_app
from tests.ecosystem.project import database
from tests.ecosystem.project.case import save
from tests.ecosystem.project.delivering import receive

CASES = []


def list_configurations():
    """Return settings, each with whether the package then caches the app's tables."""
    tables = [model._meta.db_table for model in apps.get_app_config("webhooks_app").get_models()]
    return [
        ({}, True),
        ({"CACHALOT_UNCACHABLE_APPS": ["webhooks_app"]}, False),
        ({"CACHALOT_UNCACHABLE_APPS": ["auth"]}, True),
        ({"CACHALOT_UNCACHABLE_TABLES": tables}, False),
        ({"CACHALOT_UNCACHABLE_TABLES": ["webhooks_app_event"]}, True),
        ({"CACHALOT_ONLY_CACHABLE_APPS": ["auth"]}, False),
        ({"CACHALOT_ONLY_CACHABLE_TABLES": ["auth_user"]}, False),
        ({"CACHALOT_ONLY_CACHABLE_TABLES": ["webhooks_app_delivery"]}, True),
        ({"CACHALOT_DATABASES": ["replica"]}, False),
        ({"CACHALOT_DATABASES": ["default"]}, True),
        ({"CACHALOT_ENABLED": False}, False),
    ]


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
    check_warning()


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


def check_warning():
    """The system check warns exactly if a delivered event still appears to be pending."""
    with receive(["order.*"]):
        for values, is_cached in list_configurations():
            with override_settings(**values):
                cachalot_settings.reload()
                warns = "webhooks_app.W021" in [message.id for message in run_checks(tags=["webhooks"])]
                assert (warns, shows_an_old_state()) == (is_cached, is_cached), values
