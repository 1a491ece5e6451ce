"""`check --deploy` says whether model events are tested with this version of Django."""

import django
import pytest
from django.core.checks import INFO, run_checks

from tests.support.connect.model_events import connect
from webhooks_app.connect.internals import NEWEST_TESTED_DJANGO


def list_messages(check_id, *, deploy=True):
    messages = run_checks(tags=["webhooks"], include_deployment_checks=deploy)
    return [message for message in messages if message.id == f"webhooks_app.{check_id}"]


@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize(
    ("version", "is_newer"),
    [((5, 2, 0), False), ((*NEWEST_TESTED_DJANGO, 9), False), ((NEWEST_TESTED_DJANGO[0] + 1, 0, 0), True)],
)
def test_model_that_is_connected_on_an_untested_django(monkeypatch, version, is_newer, is_connected):
    if is_connected:
        connect(str)
    monkeypatch.setattr(django, "VERSION", (*version, "final", 0))
    found = [(message.level, "connect.Order" in message.msg) for message in list_messages("I002")]
    assert found == [(INFO, True)] * (is_newer and is_connected)
    assert list_messages("I002", deploy=False) == []
