"""The REST API, the portal and the admin count, start, show and cancel a backfill."""

import pytest

from tests.support.actions.jobs import finished
from tests.support.api.client import errors
from tests.support.api.fixtures import api, mine, tenants
from tests.support.connect.model_events import connect
from tests.support.connect.models import Coupon, Tag
from tests.support.pages.admin import confirm_action, page_url, verb_url
from tests.support.pages.portal import text_of
from tests.support.pages.portal_fixtures import _resolver, visitor
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import wakes
from webhooks_app.models import Event, Job

__all__ = ["_resolver", "api", "mine", "tenants", "visitor", "wakes"]


@pytest.fixture
def endpoint(tables):
    """The tenant `a` has three tags, of which one cannot be serialized, and two coupons."""
    Tag.objects.bulk_create(Tag(pk=pk, name=name) for pk, name in enumerate("aaab"))
    Coupon.objects.bulk_create(Coupon(name="a") for _ in range(2))
    connect(
        lambda tag: {"id": 1 // tag.pk}, Tag, events={"created": "tag.added"}, tenant="name", backfill=True
    )
    connect(lambda _: {}, Coupon, events={"created": "coupon.added"}, tenant="name", backfill=True)
    return EndpointFactory(tenant_id="a")


def test_api(endpoint, api, mine):
    path = f"/webhooks/{endpoint.public_id}/backfill"
    assert [(row["type"], row["count"]) for row in mine.get(f"{path}/count").json()["data"]] == [
        ("tag.added", 3),
        ("coupon.added", 2),
    ]
    assert "cannot be backfilled" in errors(mine.post(path, {"events": ["order.*"]}))["events"]
    assert api("tenant:b").post(path).status_code == 404
    response = mine.post(path, {"events": ["tag.added"]})
    assert (response.status_code, response.json()["kind"]) == (202, "backfill")
    assert mine.post(path).json()["code"] == "backfill_running"
    finished(Job.objects.get())
    job = mine.get(f"/jobs/{response.json()['id']}").json()
    assert [job[name] for name in ("state", "total", "done", "skipped", "failed")] == [
        "succeeded",
        3,
        2,
        1,
        1,
    ]
    assert (Event.objects.count(), mine.get("/events").json()["data"]) == (2, [])
    assert "evt_" not in mine.get("/event-types/tag.added/samples").text


def test_portal(endpoint, visitor):
    client = visitor("jo@a")
    url = f"/portal/{endpoint.public_id}/backfill/"
    assert url in client.get(f"/portal/{endpoint.public_id}/").text
    assert "tag.added 3 coupon.added 2" in text_of(client.get(url))
    assert "Select at least one event type" in text_of(client.post(url))
    assert visitor("jo@a!").get(url).status_code == 403
    assert visitor("jo@b").get(url).status_code == 404

    progress_url = client.post(url, {"events": ["coupon.added"]}).url
    assert client.get(url).url == progress_url
    assert "already has a backfill" in text_of(client.post(url, {"events": ["tag.added"]}))
    assert visitor("jo@b").post(progress_url).status_code == 404
    assert "Backfill stopped" in text_of(client.post(progress_url, follow=True))

    progress_url = client.post(url, {"events": ["tag.added", "coupon.added"]}).url
    finished(Job.objects.latest("pk"))
    text = text_of(client.get(progress_url))
    assert "Backfill finished 4 of 5 queued Not sent because of an error on our side: 1." in text


def test_admin(endpoint, admin_client):
    url = verb_url(endpoint.pk, "backfill")
    assert url in admin_client.get(page_url("endpoint", endpoint.pk)).text
    assert "order.paid cannot be backfilled" in admin_client.post(url, {"events": "order.paid"}).text
    page = admin_client.post(url, {"events": " tag.added, coupon.* "})
    assert "Selected rows: tag.added: 3; coupon.added: 2." in page.text
    confirm_action(admin_client, page)
    job = finished(Job.objects.get())
    assert "error on our side: 1." in admin_client.get(page_url("job", job.pk)).text


def test_pages_offer_no_backfill_unless_a_model_allows_it(tables, visitor, admin_client):
    connect(lambda _: {}, Tag, tenant="name")
    endpoint = EndpointFactory(tenant_id="a")
    assert "backfill" not in visitor("jo@a").get(f"/portal/{endpoint.public_id}/").text
    assert "backfill" not in admin_client.get(page_url("endpoint", endpoint.pk)).text
