"""After a receiver is fixed, every page offers the same recovery, and it leaves nothing undelivered."""

import re
from datetime import timedelta
from html import unescape

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.actions.fixtures import network
from tests.support.actions.receiving import receiver
from tests.support.pages.admin import fields_of, list_url, page_url
from tests.support.pages.portal import text_of
from tests.support.pages.rows import OPERATOR
from webhooks_app import create_endpoint, emit, endpoints
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.models import Delivery, Endpoint, Event, Job
from webhooks_app.worker import inline

__all__ = ["network", "receiver"]

CUSTOMER_PAGE = "/admin/webhooks_app/endpoint/customer/?tenant=acme"


@pytest.fixture
def portal(visitor):
    return visitor("jo@acme")


@pytest.fixture
def create(db, receiver, network):
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])

    def run(**options):
        url = f"http://hooks.customer.com:{receiver.port}/in"
        overrides = {"waits": [8 * 3600]}
        return create_endpoint(
            url, ["order.*"], tenant="acme", policy_overrides=overrides, **options
        ).endpoint

    return run


def send(count, **options):
    with transaction.atomic():
        ids = [emit("order.paid", {}, tenant="acme", **options).id for _ in range(count)]
    inline.run()
    return ids


def work():
    inline.run_jobs()
    inline.run()


def fail(receiver, count, **options):
    """Emit events whose first attempt fails, then fix the receiver."""
    receiver.status = 500
    ids = send(count, **options)
    receiver.status = 200
    return ids


def miss(endpoint, count):
    disable(OPERATOR, endpoint)
    ids = send(count)
    enable(OPERATOR, endpoint)
    return ids


def backdate(age):
    """Make the endpoint and its events older."""
    at = timezone.now() - age
    Endpoint.objects.update(created_at=at - timedelta(days=1))
    Event.objects.update(occurred_at=at)
    Delivery.objects.update(occurred_at=at)


def press(client, page, label):
    """Submit the form of the first button with this label, and return the next page."""
    form = next(
        form for form in re.findall("(?s)<form.*?</form>", page.text) if re.search(f">{label} ?<", form)
    )
    action = re.search(r'action="([^"]*)"', form)
    return client.post(action[1] if action else page.wsgi_request.path, fields_of(form), follow=True)


def follow(client, page, label):
    return client.get(unescape(re.search(rf'href="([^"]*)"[^>]*>{label}\b', page.text)[1]))


def list_received(receiver):
    """Return the IDs of the events that the receiver accepted, except tests."""
    orders = {post.event_id for post in receiver.posts if b"order.paid" in post.body}
    return sorted(event_id for _, event_id in receiver.accepted if event_id in orders)


@pytest.mark.slow
@pytest.mark.parametrize("missed", [0, 2])
@pytest.mark.parametrize("path", ["test result", "", "missed/", "settings/"])
def test_one_button_sends_retrying_and_missed_events(create, receiver, portal, path, missed):
    endpoint = create()
    ids = fail(receiver, 3) + miss(endpoint, missed)
    page = portal.post(f"/portal/{endpoint.public_id}/test/", follow=True)
    if path != "test result":
        page = portal.get(f"/portal/{endpoint.public_id}/{path}")
    assert "3 events are waiting for a later retry." in text_of(page)
    progress = press(portal, page, f"Recover {len(ids)}")
    work()
    assert list_received(receiver) == sorted(ids)
    text = text_of(portal.get(progress.wsgi_request.path))
    assert f"{len(ids)} of {len(ids)} delivered" in text
    assert "No events are left to recover." in text
    assert not re.search(r"Recover \d", text_of(portal.get(f"/portal/{endpoint.public_id}/")))


def test_saving_a_new_url_offers_the_recovery(create, receiver, portal):
    endpoint = create()
    ids = miss(endpoint, 2) + fail(receiver, 3)
    path = f"/portal/{endpoint.public_id}/settings/"
    page = portal.get(path)
    assert not re.search(r"Recover \d", text_of(page)), "the endpoint is still failing"
    saved = portal.post(path, fields_of(page.text, url=f"{endpoint.url}/new"), follow=True)
    press(portal, saved, "Recover 2")  # The change itself makes the retries due.
    work()
    assert list_received(receiver) == sorted(ids)


def test_retries_that_are_almost_due_need_no_decision(create, receiver, portal):
    endpoint = create()
    fail(receiver, 3)
    page = portal.post(f"/portal/{endpoint.public_id}/test/", follow=True)
    Delivery.objects.update(due_at=timezone.now() + timedelta(seconds=30))
    assert "later retry" not in text_of(portal.get(f"/portal/{endpoint.public_id}/"))
    progress = press(portal, page, "Recover 3")
    assert Job.objects.count() == 1, "fewer events than the button stated need no confirmation"
    inline.run_jobs()
    assert "Still to be sent: 3" in text_of(portal.get(progress.wsgi_request.path))


def test_retries_that_are_no_longer_subscribed_to_are_not_offered(create, receiver, portal):
    endpoint = create()
    fail(receiver, 2)
    endpoints.update(endpoint, event_types=["order.shipped"])
    page = portal.post(f"/portal/{endpoint.public_id}/test/", follow=True)
    assert "is ready" in text_of(page)
    assert not re.search(r"Recover \d", text_of(page))


def hold(receiver):
    """Emit an event whose receiver asks for a long delay, and one that is held behind it."""
    receiver.status = 503
    receiver.headers = {"Retry-After": "7200"}
    ids = send(1) + send(1)
    receiver.status = 200
    receiver.headers = {}
    return ids


@pytest.mark.slow
@pytest.mark.parametrize("place", ["portal", "admin"])
def test_recovery_after_a_test_ends_the_receivers_hold(create, receiver, portal, admin_client, place):
    endpoint = create()
    ids = hold(receiver)
    page = portal.post(f"/portal/{endpoint.public_id}/test/", follow=True)
    if place == "admin":
        press(admin_client, follow(admin_client, admin_client.get(CUSTOMER_PAGE), "Recover 1"), "Recover 1")
    else:
        press(portal, page, "Recover 1")
    work()
    assert list_received(receiver) == sorted(ids)


@pytest.mark.parametrize("reason", ["untested", "paused"])
def test_recovery_keeps_other_holds(create, receiver, portal, reason):
    endpoint = create()
    hold(receiver)
    if reason == "paused":
        endpoints.test(endpoint)
        endpoints.pause(endpoint)
    press(portal, portal.get(f"/portal/{endpoint.public_id}/recover/"), "Recover 1")
    work()
    assert Job.objects.get().done == 1
    assert list_received(receiver) == []


def test_delayed_event_is_included(create, receiver, portal):
    endpoint = create()
    ids = fail(receiver, 1)
    backdate(timedelta(hours=2))
    Delivery.objects.update(delayed_until=timezone.now() - timedelta(hours=1))
    press(portal, portal.post(f"/portal/{endpoint.public_id}/test/", follow=True), "Recover 1")
    work()
    assert list_received(receiver) == ids


def test_progress_covers_the_events_behind_a_retry(create, receiver, portal):
    endpoint = create(ordering="fifo")
    ids = fail(receiver, 4)
    page = portal.post(f"/portal/{endpoint.public_id}/test/", follow=True)
    path = press(portal, page, "Recover 1").wsgi_request.path
    inline.run_jobs()
    resend(OPERATOR, Delivery.objects.order_by("pk").first())
    page = portal.get(path)
    assert "Still to be sent: 3" in text_of(page)
    assert page.context["live"]
    work()
    assert list_received(receiver) == sorted(ids)
    page = portal.get(path)
    assert "No events are left to recover." in text_of(page)
    assert not page.context["live"]


def test_partial_recovery_offers_the_rest(create, receiver, portal):
    endpoint = create()
    fail(receiver, 2)
    backdate(timedelta(hours=5))
    fail(receiver, 1)
    job = endpoints.recover(endpoint, timezone.now() - timedelta(hours=1))
    work()
    text = text_of(portal.get(f"/portal/recoveries/{job.public_id}/"))
    assert "Recover 2" in text
    assert "No events are left" not in text


@pytest.mark.slow
@pytest.mark.parametrize("place", ["customer", "list", "endpoint"])
def test_admin_leads_to_the_same_recovery(create, receiver, admin_client, place):
    endpoint = create()
    ids = fail(receiver, 3)
    backdate(timedelta(days=2))
    ids += send(1)
    url = {
        "customer": CUSTOMER_PAGE,
        "list": list_url("endpoint"),
        "endpoint": page_url("endpoint", endpoint.pk),
    }
    page = follow(admin_client, admin_client.get(url[place]), "Recover 3")
    assert re.search(r'wh-main">Recover 3\b', page.text)
    press(admin_client, page, "Recover 3")
    work()
    assert list_received(receiver) == sorted(ids)


def test_dismiss_is_offered_only_beside_recover(create, portal):
    endpoint = create()
    disable(OPERATOR, endpoint)
    send(2)
    assert "Dismiss" not in text_of(portal.get(f"/portal/{endpoint.public_id}/"))
    enable(OPERATOR, endpoint)
    assert "Recover 2 Dismiss without recovering" in text_of(portal.get(f"/portal/{endpoint.public_id}/"))


def test_dismissed_events_stay_easy_to_recover(create, receiver, portal, admin_client):
    endpoint = create()
    ids = fail(receiver, 2)
    Delivery.objects.update(state="exhausted", finished_at=timezone.now(), due_at=None)
    ids += miss(endpoint, 1)
    backdate(timedelta(days=3))
    press(portal, portal.get(f"/portal/{endpoint.public_id}/"), "Dismiss without recovering")
    text = text_of(admin_client.get(CUSTOMER_PAGE))
    assert all(event_id in text for event_id in ids)
    assert "Recover this period" in text
    page = follow(portal, portal.get(f"/portal/{endpoint.public_id}/missed/"), "Recover events")
    assert 'wh-main">Recover 3<' in page.text
    press(portal, page, "Recover 3")
    work()
    assert list_received(receiver) == sorted(ids)


def test_test_event_is_found_by_the_ids_that_the_receiver_logged(create, receiver, visitor, admin_client):
    endpoint = create()
    attempt = endpoints.test(endpoint)
    (post,) = receiver.posts
    portal = visitor("jo@acme")
    for text in (post.event_id, post.attempt_id):
        for path in ("/portal/deliveries/", f"/portal/{endpoint.public_id}/"):
            page = follow(portal, portal.get(path, {"q": text}), "View test event")
            assert post.event_id in text_of(page)
        assert "View test event" not in visitor("jo@birch").get("/portal/deliveries/", {"q": text}).text
        page = follow(admin_client, admin_client.get(list_url("delivery"), {"q": text}), "View test event")
        assert page.context["original"].public_id == attempt.public_id
