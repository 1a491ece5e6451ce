"""The pages that withdraw events and recover everyone. `tests/browser` follows them from start to end."""

from datetime import timedelta

import pytest
from django.db.models import Q
from django.urls import reverse
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from webhooks_app.actions.access.actor import VIEW_PERMISSIONS
from webhooks_app.actions.jobs.runner import run_until_finished
from webhooks_app.actions.jobs.withdraw import Selection, start_withdrawal
from webhooks_app.admin import repairs
from webhooks_app.admin.endpoints import EndpointAdmin
from webhooks_app.models import Endpoint, Event, Job

pytestmark = pytest.mark.django_db

WITHDRAW = "admin:webhooks_app_job_withdraw"
RECOVER = "admin:webhooks_app_job_recover_all"
SELECTION = {"types": "order.paid, card.*", "since": "2h"}


@pytest.mark.parametrize(
    ("permissions", "allowed"),
    [
        (VIEW_PERMISSIONS | {"add_event"}, []),
        ({"change_endpoint", "add_event"}, []),
        (VIEW_PERMISSIONS | {"change_endpoint"}, [RECOVER]),
        (VIEW_PERMISSIONS | {"change_endpoint", "add_event"}, [RECOVER, WITHDRAW]),
    ],
)
def test_permissions(staff, permissions, allowed):
    make_delivery(make_endpoint(), state="exhausted")
    client = staff(*permissions)
    overview = client.get(reverse("admin:app_list", args=["webhooks_app"])).text
    for name in (RECOVER, WITHDRAW):
        response = client.post(reverse(name), {**SELECTION, "confirmed": "yes"})
        assert response.status_code == (302 if name in allowed else 403)
        assert (reverse(name) in overview) == (name in allowed)
    assert Job.objects.count() == len(allowed)


@pytest.mark.parametrize(
    ("shown", "is_superuser", "is_allowed"),
    [
        (Q(tenant_id="birch"), False, False),
        (Q(pk__in=[]), False, False),
        (Q(tenant_id="birch"), True, True),
        (Q(deleted_at=None), False, True),
    ],
)
def test_staff_must_see_every_endpoint(staff, boss, monkeypatch, shown, is_superuser, is_allowed):
    for tenant_id in ("acme", "birch", "gone"):
        make_delivery(make_endpoint(tenant_id=tenant_id), state="exhausted")
    Endpoint.objects.filter(tenant_id="gone").update(deleted_at=timezone.now())
    get_queryset = EndpointAdmin.get_queryset
    monkeypatch.setattr(EndpointAdmin, "get_queryset", lambda *args: get_queryset(*args).filter(shown))
    client = boss if is_superuser else staff(*VIEW_PERMISSIONS, "change_endpoint", "add_event")
    overview = client.get(reverse("admin:app_list", args=["webhooks_app"])).text
    for name in (RECOVER, WITHDRAW):
        response = client.post(reverse(name), {**SELECTION, "confirmed": "yes"})
        assert response.status_code == (302 if is_allowed else 403)
        assert (reverse(name) in overview) == is_allowed
    assert Job.objects.exists() == is_allowed
    boss.post(reverse(RECOVER), {**SELECTION, "confirmed": "yes"})
    assert (
        "continue_selected" in client.get(reverse("admin:webhooks_app_job_changelist")).text
    ) == is_allowed


@pytest.mark.parametrize(
    ("name", "values", "field"),
    [
        (WITHDRAW, {"types": ""}, "types"),
        (WITHDRAW, {"types": " , "}, "types"),
        (WITHDRAW, {"types": "*"}, "types"),
        (WITHDRAW, {"since": ""}, "since"),
        (WITHDRAW, {"until": "3h"}, "until"),
        (WITHDRAW, {"tenant": " "}, "__all__"),
        (RECOVER, {"since": ""}, "since"),
        (RECOVER, {"since": "2999-01-01"}, "since"),
    ],
)
def test_an_invalid_selection_is_an_error(boss, name, values, field):
    make_event()
    response = boss.post(reverse(name), {**SELECTION, **values, "confirmed": "yes"})
    assert list(response.context["form"].errors) == [field]
    assert not Job.objects.exists()


def test_the_confirmation_covers_only_what_was_counted(boss):
    for tenant_id in ("items", "<b>x</b>"):
        make_delivery(make_endpoint(tenant_id=tenant_id), state="delivered")
    counted = boss.post(reverse(WITHDRAW), SELECTION)
    assert "2 events selected" in counted.text
    assert "&lt;b&gt;x" in counted.text
    assert not Job.objects.exists()
    later = make_event(age=timedelta(seconds=-1))
    backdated = make_event(recorded_at=later.recorded_at)

    confirmation = {**counted.context["form"].confirmed_values, "confirmed": "yes"}
    result = boss.post(reverse(WITHDRAW), confirmation, follow=True)

    assert "Already delivered: 2" in result.text
    assert set(Event.objects.filter(cancelled_at=None)) == {later, backdated}


def test_a_long_withdrawal_can_be_continued_without_a_worker(boss, monkeypatch):
    make_event()
    with monkeypatch.context() as patch:
        patch.setattr(repairs, "MAX_RUN_SECONDS", 0)
        page = boss.post(reverse(WITHDRAW), {**SELECTION, "confirmed": "yes"}, follow=True).text
    assert "The withdrawal has not finished" in page
    assert 'value="continue_selected"' in page

    action = {"action": "continue_selected", "_selected_action": Job.objects.get().pk}
    boss.post(reverse("admin:webhooks_app_job_changelist"), action)

    assert Job.objects.get().state == "succeeded"
    assert Event.objects.get().cancelled_at


@pytest.mark.parametrize("name", [WITHDRAW, RECOVER])
def test_backdated_events_are_selected(boss, settings, name):
    settings.TIME_ZONE = "Asia/Kolkata"
    endpoint = make_endpoint()
    for age in (timedelta(hours=1), timedelta(days=3)):
        make_delivery(endpoint, make_event(occurred_at=timezone.now() - age), state="exhausted")
    counted = boss.post(reverse(name), SELECTION)
    page = counted.text
    assert " +0530" in page
    assert ("match no events:</b> card.*" in page) == (name == WITHDRAW)

    boss.post(reverse(name), {**counted.context["form"].confirmed_values, "confirmed": "yes"})
    assert run_until_finished(Job.objects.get()).done == 2


@pytest.mark.parametrize("may_change_jobs", [False, True])
def test_only_staff_who_may_cancel_a_withdrawal_see_the_button(staff, may_change_jobs):
    make_event()
    job = start_withdrawal(OPERATOR, Selection(["order.paid"], timezone.now() - timedelta(days=1)))
    client = staff(*VIEW_PERMISSIONS, "change_endpoint", *["change_job"] * may_change_jobs)
    page = client.get(reverse("admin:webhooks_app_job_change", args=[job.pk]))
    assert page.status_code == 200
    assert ("Cancel job" in page.text) == may_change_jobs
