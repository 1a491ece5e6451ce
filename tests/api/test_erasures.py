"""The API counts first, and erases only within the caller's scope."""

import pytest

from webhooks_app import emit
from webhooks_app.actions.access.actor import EVENTS_ERASE, PERMISSIONS
from webhooks_app.models import Event, Job, OutboxEntry
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

ERASER = [EVENTS_ERASE, "webhooks:read"]
OWNERS = {"owners": [{"kind": "order", "id": "7"}]}
EVERYONE = {(tenant, environment) for tenant in "abc" for environment in ("live", "test")}


@pytest.fixture
def event_ids(tenants):
    """Give each tenant and environment one fanned-out event and one waiting event, all with one owner."""

    def emit_all():
        return [
            emit("order.paid", {}, tenant=tenant, environment=environment, owner=("order", 7)).id
            for tenant, environment in EVERYONE
        ]

    ids = emit_all()
    inline.fan_out()
    return ids + emit_all()


def remaining():
    return sorted(OutboxEntry.objects.values_list("tenant_id", "environment"))


@pytest.mark.parametrize("by_id", [False, True])
@pytest.mark.parametrize(
    ("scope", "environment", "fields", "erased"),
    [
        ("tenant:a", "live", {}, "a"),
        ("tenant:a", "test", {"tenant_id": "a"}, "a"),
        ("partner:p", "live", {"tenant_id": "b"}, "b"),
        ("platform", "live", {"all_tenants": True}, "abc"),
    ],
)
def test_erasure_keeps_to_the_scope(api, event_ids, scope, environment, fields, erased, by_id):
    client = api(scope, permissions=ERASER, environment=environment)
    body = {**fields, **({"event_ids": event_ids} if by_id else OWNERS)}
    count = client.post("/erasures", body).json()
    assert (count["payloads"], count["job"]) == (2 * len(erased), None)
    assert len(count["unmatched"]) == (len(event_ids) - 2 * len(erased) if by_id else 0)
    assert f", in the {environment} environment." in count["selection"]
    assert not Job.objects.exists()
    job_id = client.post("/erasures", {**body, "confirm": True}).json()["job"]["id"]
    run_jobs()
    job = client.get(f"/jobs/{job_id}").json()
    assert (job["state"], job["done"]) == ("succeeded", 2 * len(erased))
    assert job["selection"].startswith(count["selection"].partition(". ")[0])
    assert remaining() == sorted([*EVERYONE - {(tenant, environment) for tenant in erased}] * 2)
    assert api("tenant:d").get(f"/jobs/{job_id}").status_code == 404


def test_partner_does_not_erase_the_events_of_an_earlier_partner(api, event_ids):
    Event.objects.update(partner_id="q")
    api("partner:p", permissions=ERASER).post("/erasures", {"tenant_id": "a", "confirm": True})
    run_jobs()
    assert remaining().count(("a", "live")) == 1


@pytest.mark.parametrize(
    ("scope", "permissions", "body", "status"),
    [
        ("platform", PERMISSIONS, OWNERS, 403),
        ("tenant:a", ERASER, {"tenant_id": "b"}, 403),
        ("partner:p", ERASER, {"tenant_id": "c"}, 403),
        ("partner:p", ERASER, OWNERS, 400),
        ("platform", ERASER, OWNERS, 400),
        ("tenant:a", ERASER, {**OWNERS, "all_tenants": True}, 400),
        ("tenant:a", ERASER, {}, 400),
        ("tenant:a", ERASER, {"tenant_id": "a", "owners": []}, 400),
        ("tenant:a", ERASER, {"tenant_id": "a", "identity_id": None}, 400),
        ("tenant:a", ERASER, {"tenant_id": "a", "subject": ""}, 400),
        ("tenant:a", ERASER, {"tenant_id": "a", "owner": {"kind": "order", "id": "7"}}, 400),
        ("tenant:a", ERASER, {"owners": [{"kind": "order"}]}, 400),
    ],
)
def test_invalid_request_erases_nothing(api, scope, permissions, body, status):
    response = api(scope, permissions=permissions).post("/erasures", {**body, "confirm": True})
    assert (response.status_code, Job.objects.count()) == (status, 0)
