"""POST /v1/broadcasts."""

import pytest

from tests.support.api import rows
from tests.support.api.client import errors
from webhooks_app.models import Job, OutboxEntry
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

BODY = {"type": "order.paid", "data": {}, "event_id": "terms-7"}


def test_each_tenant_sees_only_its_own_event(api):
    for tenant_id in "ab":
        rows.endpoint(tenant_id)
    platform = api("platform")
    response = platform.post("/broadcasts", b'{"type":"order.paid","data":{"n":1.50},"event_id":"terms-7"}')
    assert (response.status_code, response.json()["created"]) == (202, True)
    job_id = response.json()["job_id"]
    assert platform.post("/broadcasts", BODY).json() == {"job_id": job_id, "created": False}
    run_jobs()
    job = platform.get(f"/jobs/{job_id}").json()
    assert (job["kind"], job["state"], job["total"], job["done"]) == ("broadcast", "succeeded", 2, 2)
    assert all(bytes(entry.body).endswith(b'{"n":1.50}}') for entry in OutboxEntry.objects.all())
    for caller in (api("tenant:a"), api("partner:p"), api("platform", environment="test")):
        assert caller.get(f"/jobs/{job_id}").status_code == 404
    assert [event["tenant_id"] for event in api("tenant:a").get("/events").json()["data"]] == ["a"]


@pytest.mark.parametrize("scope", ["tenant:a", "partner:p"])
def test_only_the_platform_can_broadcast(api, scope):
    assert api(scope).post("/broadcasts", BODY).json()["code"] == "permission_denied"
    assert not Job.objects.exists()


def test_key_decides_the_environment(api):
    caller = api("platform", environment="test")
    assert list(errors(caller.post("/broadcasts", {**BODY, "environment": "live"}))) == ["environment"]
    assert caller.post("/broadcasts", BODY).status_code == 202
    assert Job.objects.get().environment == "test"
