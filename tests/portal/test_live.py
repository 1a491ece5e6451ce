"""A poll says whether a page has changed, without using the rate limits or extending the session."""

import re
from datetime import timedelta

import pytest
from django.contrib.sessions.models import Session
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.api import rows
from tests.support.pages.admin import page_url
from webhooks_app import create_portal_link, revoke_portal_link
from webhooks_app.actions.access import callers
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.models import Delivery, EndpointState
from webhooks_app.pages import live
from webhooks_app.worker import inline

UNCHANGED = 204
CHANGED = 205
REFRESH = {"Webhooks-Refresh": "1"}


def get_token(client, url):
    return re.search(r'data-token="([^"]*)"', client.get(url, headers=REFRESH).text)[1]


def poll(client, url, token):
    return client.get(url, headers={"Webhooks-Poll": token}).status_code


@pytest.fixture
def job():
    endpoint = rows.endpoint("acme")
    now = timezone.now()
    rows.delivery(endpoint, rows.event("acme", occurred_at=now), state="exhausted", finished_at=now)
    return recover(rows.OPERATOR, endpoint, since=now)


@pytest.fixture(params=["portal", "admin"])
def job_page(request, job, visitor, admin_client):
    if request.param == "admin":
        return admin_client, page_url("job", job.pk)
    return visitor("jo@acme"), f"/portal/recoveries/{job.public_id}/"


def test_a_recovery_is_polled_until_its_deliveries_finish(job_page):
    def deliver():
        Delivery.objects.update(state="delivered")
        EndpointState.objects.update(delivered=1)

    client, url = job_page
    for change in (inline.run_jobs, deliver):
        token = get_token(client, url)
        assert poll(client, url, token) == UNCHANGED
        change()
        assert poll(client, url, token) == CHANGED
    page = client.get(url).text
    assert "1 of 1 delivered" in page
    assert "finished" in page.lower()
    assert get_token(client, url) == ""


def test_polls_and_refreshes_do_not_extend_the_session(job_page, settings):
    settings.SESSION_SAVE_EVERY_REQUEST = True
    client, url = job_page
    expiry = timezone.now() + timedelta(minutes=1)
    Session.objects.update(expire_date=expiry)
    assert poll(client, url, get_token(client, url)) == UNCHANGED
    assert not Session.objects.exclude(expire_date=expiry).exists()
    client.get(url)
    assert Session.objects.exclude(expire_date=expiry).exists()


def test_refreshes_have_their_own_rate_limit(job, visitor, settings, monkeypatch):
    monkeypatch.setattr(callers, "now_seconds", lambda: 0)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "API_RATE_LIMITS": {"key": 2, "tenant": 2}}
    client = visitor("jo@acme")
    url = f"/portal/recoveries/{job.public_id}/"
    token = get_token(client, url)
    assert [poll(client, url, token) for _ in range(3)] == [UNCHANGED] * 3
    assert [client.get(url, headers=REFRESH).status_code for _ in range(2)] == [200, 429]
    assert [client.get(url).status_code for _ in range(3)] == [200, 200, 429]


def test_a_poll_runs_one_query_and_needs_a_valid_token(job, visitor, monkeypatch):
    client = visitor("jo@acme")
    url = f"/portal/recoveries/{job.public_id}/"
    token = get_token(client, url)
    with CaptureQueriesContext(connection) as queries:
        assert poll(client, url, token) == UNCHANGED
    assert len(queries) == 1
    assert {poll(client, url, text) for text in ("", "x", "é:é:é", token[1:])} == {CHANGED}
    other = visitor("eve@other")
    assert poll(other, url, token) == CHANGED
    assert other.get(url, headers=REFRESH).status_code == 404
    monkeypatch.setattr(live, "TOKEN_LIFETIME_SECONDS", -1)
    assert poll(client, url, token) == CHANGED
    client.logout()
    assert client.get(url, headers=REFRESH).status_code == 302


@pytest.mark.parametrize("page", ["", "deliveries/", "{endpoint}/", "deliveries/{delivery}/"])
def test_lists_and_pending_deliveries_notice_an_attempt(visitor, page):
    delivery = rows.delivery(rows.endpoint("acme"))
    client = visitor("jo@acme")
    url = "/portal/" + page.format(endpoint=delivery.endpoint.public_id, delivery=delivery.public_id)
    token = get_token(client, url)
    rows.delivery(rows.endpoint("other"))
    assert poll(client, url, token) == UNCHANGED
    Delivery.objects.update(attempts=1)
    EndpointState.objects.update(retried=1)
    assert poll(client, url, token) == CHANGED


def test_endpoint_list_notices_a_pause(visitor):
    endpoint = rows.endpoint("acme")
    EndpointState.objects.update(tested_at=timezone.now())
    client = visitor("jo@acme")
    token = get_token(client, "/portal/")
    assert poll(client, "/portal/", token) == UNCHANGED
    client.post(f"/portal/{endpoint.public_id}/pause/")
    assert poll(client, "/portal/", token) == CHANGED


def test_token_of_a_link_needs_its_cookie_and_reveals_one_change_after_a_revocation(client):
    rows.endpoint("acme")
    link = create_portal_link("acme")
    client.get(link.url)
    url = "/portal/deliveries/"
    token = get_token(client, url)
    assert poll(client, url, token) == UNCHANGED
    assert poll(Client(), url, token) == CHANGED
    revoke_portal_link(link)
    EndpointState.objects.update(delivered=1)
    response = client.get(url, headers={"Webhooks-Poll": token})
    assert (response.status_code, response.content) == (CHANGED, b"")
    response = client.get(url, headers=REFRESH)
    assert response.status_code == 403
    assert "data-token" not in response.text
