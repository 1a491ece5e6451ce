"""Events that an endpoint missed before the upgrade to 0.4.0 are counted too."""

from datetime import timedelta
from importlib import import_module
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection
from django.utils import timezone

from tests.support.actions.builders import make_endpoint, make_event
from webhooks_app import endpoints
from webhooks_app.models import Downtime
from webhooks_app.ops.undelivered.account import load_account

migration = import_module("webhooks_app.migrations.0040_past_downtimes")


@pytest.mark.django_db
def test_periods_are_copied_from_the_audit_log_once():
    endpoint = make_endpoint()
    make_endpoint(tenant_id="other")
    for count in (2, 1):
        endpoints.update(endpoint, enabled=False)
        for _ in range(count):
            make_event(age=timedelta())
        endpoints.update(endpoint, enabled=True)
    periods = Downtime.objects.order_by("since").values_list("endpoint", "since", "until")
    recorded = list(periods)
    Downtime.objects.all().delete()
    for _ in range(2):
        migration.copy_downtimes(apps, SimpleNamespace(connection=connection))
    assert list(periods.all()) == recorded
    assert load_account(endpoints.get(endpoint), timezone.now()).missed == 3


@pytest.mark.django_db
def test_period_of_an_endpoint_that_was_added_disabled_starts_at_its_creation():
    endpoint = make_endpoint(enabled=False)
    make_event(age=timedelta())
    endpoints.update(endpoint, enabled=True)
    Downtime.objects.all().delete()
    migration.copy_downtimes(apps, SimpleNamespace(connection=connection))
    assert Downtime.objects.count() == 1
    assert load_account(endpoints.get(endpoint), timezone.now()).missed == 1
