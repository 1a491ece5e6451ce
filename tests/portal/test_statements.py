"""What the portal says after a change of an endpoint is true and complete."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.portal.repairing import create, fail, follow, miss, portal, press, send
from tests.support.actions.fixtures import network
from tests.support.actions.receiving import receiver
from tests.support.pages.admin import missed_url, page_url
from tests.support.pages.portal import text_of
from tests.support.pages.rows import OPERATOR
from tests.support.pipeline.fixtures import clock
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.endpoints.lifecycle import dismiss_missed
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.models import AuditEntry, Delivery, Downtime, Endpoint, EndpointState, Job
from webhooks_app.worker import inline

__all__ = ["clock", "create", "network", "portal", "receiver"]

NOT_SUBSCRIBED = "The endpoint was not subscribed to the event at the time."


def url_of(endpoint, page=""):
    return f"/portal/{endpoint.public_id}/{page}"


def test_new_url_is_not_blamed_for_a_failure_that_was_fixed(create, receiver, portal, clock):
    endpoint = create()
    fail(receiver, 1)
    clock.advance(seconds=2)
    resend(OPERATOR, Delivery.objects.get())
    endpoints.update(endpoint, url=f"{endpoint.url}2")
    assert "Your server returned 500" not in text_of(portal.get(url_of(endpoint)))
    assert "is ready" in text_of(portal.post(url_of(endpoint, "test/"), follow=True))


def test_audit_entry_of_a_new_path_names_the_url_and_the_same_host(create, receiver):
    endpoint = create()
    endpoints.update(endpoint, url=f"{endpoint.url}2")
    details = AuditEntry.objects.get(action="webhook.updated").details
    host = f"hooks.customer.com:{receiver.port}"
    assert details == {"fields": ["url"], "host": {"old": host, "new": host, "retargeted": False}}


@pytest.mark.parametrize(
    ("narrow", "wide"),
    [
        ({"event_types": ["order.created"]}, {"event_types": ["order.created", "order.paid"]}),
        ({"channels": ["eu"]}, {"channels": None}),
    ],
)
def test_event_from_before_a_wider_subscription_is_explained(create, portal, admin_client, narrow, wide):
    endpoint = endpoints.update(create(), **narrow)
    send(1)
    endpoints.update(endpoint, **wide)
    assert NOT_SUBSCRIBED in text_of(portal.get(url_of(endpoint, "missed/")))
    assert NOT_SUBSCRIBED in text_of(admin_client.get(missed_url(endpoint.pk)))


def test_dismissed_event_is_not_blamed_on_the_subscription(create, portal):
    endpoint = create()
    miss(endpoint, 1)
    dismiss_missed(OPERATOR, endpoint)
    Downtime.objects.all().delete()
    endpoints.update(endpoint, event_types=["*"])
    assert "No reason is known." in text_of(portal.get(url_of(endpoint, "missed/")))


@pytest.mark.parametrize("query", ["", "?token=a-secret-in-the-query"])
def test_redirect_target_says_that_its_query_is_hidden(create, receiver, portal, admin_client, query):
    endpoint = create()
    receiver.status = 308
    receiver.headers = {"Location": f"/in/{query}"}
    send(1)
    pages = (
        portal.post(url_of(endpoint, "test/"), follow=True),
        portal.get(url_of(endpoint)),
        admin_client.get(page_url("endpoint", endpoint.pk)),
    )
    for text in map(text_of, pages):
        assert "Redirect target" in text
        assert ("Its query string is hidden" in text) == bool(query)
    assert "a-secret" not in pages[1].text


def test_passing_test_mentions_the_retries_that_are_almost_due(create, receiver, portal, clock):
    endpoint = create()
    fail(receiver, 2)
    clock.advance(seconds=2)
    Delivery.objects.update(due_at=timezone.now() + timedelta(seconds=30))
    text = text_of(portal.post(url_of(endpoint, "test/"), follow=True))
    assert "2 events are about to be retried automatically" in text


def test_second_rotation_counts_the_old_secrets(create, portal, admin_client):
    endpoint = create()
    endpoints.rotate(endpoint)
    assert "signed with both secrets" in text_of(portal.get(url_of(endpoint, "settings/")))
    endpoints.rotate(endpoint)
    text = text_of(portal.get(url_of(endpoint, "settings/")))
    assert "both secrets" not in text
    assert "Old secrets that still sign requests: 2." in text
    assert "2 old secrets" in text_of(admin_client.get(page_url("endpoint", endpoint.pk)))


def test_deletion_says_that_the_history_goes(create, portal, admin_client):
    endpoint = create()
    assert "no longer see its deliveries" in text_of(portal.get(url_of(endpoint, "delete/")))
    page = admin_client.get(page_url("endpoint", endpoint.pk).replace("change", "delete"))
    assert "no longer show its deliveries" in text_of(page)


@pytest.fixture
def pulled(db, network):
    network(PULL_ENDPOINTS=True)
    return endpoints.create_pull(["*"], "acme").endpoint


def test_rotating_a_pull_token_asks_first(pulled, portal, visitor):
    page = portal.get(url_of(pulled, "consumer/"))
    assert "Rotate token</button>" not in page.text
    page = follow(portal, page, " ?Rotate token")
    assert "You cannot undo this." in text_of(page)
    assert Endpoint.objects.get().pull_token_sha256 == pulled.pull_token_sha256
    assert visitor("al@acme!").get(page.wsgi_request.get_full_path()).status_code == 403
    assert "whpull_" in press(portal, page, "Rotate token").text


def test_last_poll_is_shown_as_a_time(pulled, portal):
    now = timezone.localtime()
    EndpointState.objects.update(polled_at=now)
    assert f"Last polled {now.day} {now:%b %H:%M}" in text_of(portal.get(url_of(pulled)))


def test_filter_preview_has_the_date_format_of_other_pages(create, portal, configure):
    configure(PORTAL_OPTIONS=["filters"])
    endpoint = create()
    send(1)
    at = timezone.localtime(Delivery.objects.get().event.occurred_at)
    values = {"url": endpoint.url, "events": "*", "filter": "", "preview_filter": "1"}
    page = portal.post(url_of(endpoint, "settings/"), values)
    assert "Recent events that match" in page.text
    assert f"{at.day} {at:%b %Y %H:%M:%S}" in text_of(page)


@pytest.mark.parametrize(("minutes", "has_banner"), [(1, False), (60, True)])
def test_only_a_long_pause_leaves_a_banner(create, portal, clock, minutes, has_banner):
    endpoint = endpoints.pause(create())
    send(1)
    clock.advance(minutes=minutes)
    endpoints.resume(endpoint)
    inline.run()
    assert Delivery.objects.get().state == "delivered"
    assert ("Some events waited" in portal.get(url_of(endpoint)).text) == has_banner


def test_running_recovery_says_that_it_is_being_canceled(create, portal):
    endpoint = create()
    miss(endpoint, 1)
    job = recover(OPERATOR, endpoint, since=endpoint.created_at)
    Job.objects.update(state="running", claimed_until=timezone.now() + timedelta(minutes=1))
    text = text_of(portal.post(f"/portal/recoveries/{job.public_id}/", follow=True))
    assert "Cancellation was requested." in text
    assert "Cancel recovery" not in text
