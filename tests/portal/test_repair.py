"""After a receiver is fixed, every page offers the same recovery, and it leaves nothing undelivered."""

import re
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.portal.repairing import (
    backdate,
    create,
    fail,
    follow,
    list_received,
    miss,
    portal,
    press,
    send,
    work,
)
from tests.support.actions.fixtures import network
from tests.support.actions.receiving import receiver
from tests.support.pages.admin import fields_of, list_url, missed_url, page_url, verb_url
from tests.support.pages.portal import text_of
from tests.support.pages.rows import OPERATOR
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.models import Delivery, Job
from webhooks_app.worker import inline

__all__ = ["create", "network", "portal", "receiver"]

CUSTOMER_PAGE = "/admin/webhooks_app/endpoint/customer/?tenant=acme"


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
    assert "A test succeeded" in text_of(page)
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


def test_offer_counts_the_events_behind_an_ordered_retry(create, receiver, portal, admin_client):
    endpoint = create(ordering="fifo")
    fail(receiver, 4)
    counts = "1 event is waiting for a later retry. 3 other events are pending."
    text = text_of(portal.post(f"/portal/{endpoint.public_id}/test/", follow=True))
    assert f"{counts} This endpoint receives events in order" in text
    assert "is ready" not in text
    assert counts in text_of(admin_client.get(page_url("endpoint", endpoint.pk)))


def test_each_recover_button_sends_different_events(create, receiver, portal, admin_client):
    endpoint = create()
    fail(receiver, 2)
    backdate(timedelta(hours=5))
    fail(receiver, 1)
    endpoints.test(endpoint)
    for page in (
        portal.get(f"/portal/{endpoint.public_id}/recover/"),
        admin_client.get(verb_url(endpoint.pk, "recover")),
    ):
        assert sorted(re.findall(r"Recover (\d+)", text_of(page))) == ["1", "3"]
        assert re.search(r'wh-main">Recover 3\b', page.text)


def test_lists_name_an_event_by_its_owner(create, receiver, portal, admin_client):
    endpoint = create()
    disable(OPERATOR, endpoint)
    send(1, owner=("order", 159))
    enable(OPERATOR, endpoint)
    settings_path = f"/portal/{endpoint.public_id}/settings/"
    for page in (
        portal.get(f"/portal/{endpoint.public_id}/missed/"),
        portal.post(settings_path, fields_of(portal.get(settings_path).text, preview_filter="1")),
        admin_client.get(CUSTOMER_PAGE),
        admin_client.get(missed_url(endpoint.pk)),
        admin_client.get(list_url("event")),
    ):
        assert "order.paid order/159" in text_of(page), page.wsgi_request.path


def test_recovery_page_names_the_retries_that_are_about_to_happen(create, receiver, portal, admin_client):
    endpoint = create()
    path = f"/portal/{endpoint.public_id}/recover/"
    fail(receiver, 6)
    assert "about to be retried" not in portal.get(path).text
    soon = timezone.now() + timedelta(seconds=30)
    Delivery.objects.filter(pk=Delivery.objects.first().pk).update(due_at=soon)
    text = text_of(portal.get(path))
    assert "1 event is about to be retried" in text
    assert "Recover 5" in text
    Delivery.objects.update(due_at=soon)
    for page in (portal.get(path), portal.post(path, {"since": "1h"})):
        assert "6 events are about to be retried" in text_of(page)
    assert "a recovery does not include: 6." in admin_client.get(verb_url(endpoint.pk, "recover")).text
    endpoints.pause(endpoint)
    assert "about to be retried" not in portal.get(path).text
