"""Helpers for the tests of delayed events and debouncing."""

from datetime import timedelta

from django.utils import timezone

from webhooks_app.actions.access.actor import operator
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Delivery, Endpoint
from webhooks_app.ops.undelivered.account import load_account

from .driving import ALIAS

OPERATOR = operator("command", "tests")


def later(**amount):
    return timezone.now() + timedelta(**amount)


def account_of(endpoint):
    return load_account(Endpoint.objects.select_related("state").get(pk=endpoint.pk), db_now(ALIAS))


def outcomes(event_id):
    """Return the state and last error of each delivery of an event."""
    return list(Delivery.objects.filter(event__public_id=event_id).values_list("state", "last_error"))
