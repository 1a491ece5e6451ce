"""Enable, disable, pause and resume: idempotent, audited, each with its own consequences."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, tenant, together
from tests.support.pipeline.driving import due_endpoint_ids
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable, pause, resume
from webhooks_app.exceptions import InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import AuditEntry, EndpointState
from webhooks_app.pipeline.publisher import FAN_OUT

pytestmark = pytest.mark.django_db

ALL = [enable, disable, pause, resume]


def audited() -> list[str]:
    return list(AuditEntry.objects.order_by("id").values_list("action", flat=True))[1:]


def test_disable_keeps_its_reason_when_repeated():
    row = make_endpoint()
    disable(tenant(), row, reason="consumer")
    disable(tenant(), row)
    state = EndpointState.objects.get()
    assert (state.enabled, state.disabled_reason, state.generation) == (False, "consumer", 2)
    assert state.disabled_at is not None
    assert audited() == ["webhook.disabled"]


def test_disable_validates_its_reason():
    with pytest.raises(InvalidRequest):
        disable(tenant(), make_endpoint(), reason="bored")


def test_enable_resets_failures():
    row = make_endpoint()
    soon = timezone.now() + timedelta(hours=1)
    EndpointState.objects.update(
        enabled=False,
        disabled_reason="failing",
        disabled_at=soon,
        consecutive_failures=100,
        first_failure_at=soon,
        hold_until=soon,
        window=1,
    )
    enable(tenant(), row)
    state = EndpointState.objects.get()
    assert state.enabled
    assert (state.disabled_reason, state.disabled_at, state.hold_until) == (None, None, None)
    assert (state.consecutive_failures, state.first_failure_at) == (0, None)
    assert (state.window, state.generation) == (4, 2)
    assert AuditEntry.objects.latest("id").details == {"disabled_reason": "failing"}


def test_enabling_an_enabled_endpoint_does_not_clear_its_failures():
    row = make_endpoint()
    EndpointState.objects.update(consecutive_failures=99)
    enable(tenant(), row)
    state = EndpointState.objects.get()
    assert (state.consecutive_failures, state.generation) == (99, 1)
    assert audited() == []


def test_pause_and_resume():
    row = make_endpoint()
    pause(tenant(), row)
    first = EndpointState.objects.get().paused_at
    pause(tenant(), row)
    assert first is not None
    assert EndpointState.objects.get().paused_at == first
    resume(tenant(), row)
    resume(tenant(), row)
    assert EndpointState.objects.get().paused_at is None
    assert audited() == ["webhook.paused", "webhook.resumed"]


def test_resuming_touches_no_delivery():
    """There can be a million deliveries, and resuming holds a lock."""
    row = make_endpoint()
    make_delivery(row, due_at=timezone.now())
    pause(tenant(), row)
    with CaptureQueriesContext(connection) as captured:
        resume(tenant(), row)
    assert not [each["sql"] for each in captured if "webhooks_app_delivery" in each["sql"]]


@pytest.mark.parametrize(("before", "switch"), [(disable, enable), (enable, disable), (pause, resume)])
def test_workers_are_woken(before, switch, wakes, django_capture_on_commit_callbacks):
    row = make_endpoint()
    before(tenant(), row)
    with django_capture_on_commit_callbacks(execute=True):
        switch(tenant(), row)
    assert (set(wakes), due_endpoint_ids()) == ({FAN_OUT}, [row.pk])


@pytest.mark.parametrize("switch", [enable, disable])
def test_state_change_increments_the_revision(switch):
    row = make_endpoint()
    if switch is enable:
        disable(tenant(), row)
        row.refresh_from_db()
    assert switch(tenant(), row).revision == row.revision + 1


@pytest.mark.parametrize("switch", ALL)
def test_out_of_scope_and_deleted_endpoints_are_not_found(switch):
    row = make_endpoint()
    with pytest.raises(NotFound):
        switch(tenant("other"), row)
    delete_endpoint(OPERATOR, row)
    with pytest.raises(NotFound):
        switch(tenant(), row)


@pytest.mark.parametrize("switch", ALL)
def test_permission_is_required(switch):
    with pytest.raises(PermissionDenied):
        switch(tenant(permissions=frozenset()), make_endpoint())


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_disable_and_enable_leave_a_consistent_state():
    row = make_endpoint()
    for _ in range(10):
        together(lambda: disable(tenant(), row), lambda: enable(tenant(), row))
        state = EndpointState.objects.get()
        whole = (True, None, None) if state.enabled else (False, "manual", state.disabled_at)
        assert (state.enabled, state.disabled_reason, state.disabled_at) == whole
        assert state.enabled or state.disabled_at is not None
    assert state.generation == 1 + len(audited())
