"""The page of a broadcast's job."""

import pytest
from django.urls import reverse

from tests.support.actions.jobs import finished
from tests.support.api import rows
from webhooks_app import broadcast
from webhooks_app.models import Job
from webhooks_app.ops.overview import build_overview

pytestmark = pytest.mark.django_db


def test_failed_broadcast_is_shown_and_resumed(admin_client, settings):
    hosts = {"STATIC_HOSTS": {"*.hooks.test": ["127.0.0.1"]}, "ALLOW_NETWORKS": ["127.0.0.0/8"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **hosts}
    rows.endpoint("a")
    job = Job.objects.get(public_id=broadcast("order.paid", {"note": "Private"}).job_id)
    Job.objects.update(state="failed", error="KeyError", total=1, finished_at=job.created_at)
    url = reverse("admin:webhooks_app_job_change", args=[job.pk])
    page = admin_client.get(url).text
    assert "0 of 1 tenants got an event" in page
    assert "resume_selected" in page
    assert "Private" not in page
    assert f"{job.public_id} failed" in str(build_overview().findings)

    form = {"action": "resume_selected", "_selected_action": job.pk}
    admin_client.post(reverse("admin:webhooks_app_job_changelist"), form)

    assert finished(job).state == "succeeded"
    page = admin_client.get(url).text
    assert "1 of 1 tenants got an event" in page
    assert "resume_selected" not in page
