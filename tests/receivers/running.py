"""Simulate cells in a process of their own, which can import the app from an earlier release."""

import json
import logging
import os

import django
import pytest
from django.conf import settings
from django.core.management import call_command
from django.db import transaction


def set_up():
    """Set up Django with an empty database in memory."""
    os.environ.update(DJANGO_SETTINGS_MODULE="tests.compat.settings", COMPAT_DATABASE_URL="sqlite://:memory:")
    settings.MIGRATION_MODULES = {"webhooks_app": None}
    django.setup()
    logging.disable(logging.WARNING)
    call_command("migrate", run_syncdb=True, verbosity=0)


def print_outcomes(simulation_class, cells):
    for cell in cells:
        with pytest.MonkeyPatch.context() as monkeypatch, transaction.atomic():
            print(cell, json.dumps(simulation_class(cell, monkeypatch).run()), flush=True)
            transaction.set_rollback(True)
