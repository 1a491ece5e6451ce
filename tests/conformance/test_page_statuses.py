"""All pages give an endpoint the same status, and offer only steps that work."""

import re
from datetime import timedelta

import pytest

from tests.conformance.driving import now
from tests.conformance.simulation import SERVER_ERROR
from tests.support.net.servers import reply
from tests.support.pages.portal import text_of
from webhooks_app import endpoints
from webhooks_app.models import Endpoint, Partner, Tenant

from .missed import REJECTED, assert_missed, monitor, switch  # noqa: F401
from .page_urls import OVERVIEW, admin_url, portal_url

pytestmark = pytest.mark.usefixtures("assert_missed")
LIST = f"{OVERVIEW}endpoint/"
STATUS = re.compile(r'class="wh-pill[^>]*><svg.*?</svg>\s*([\w ]+?)\s*<')


class SuspendingTenancy:
    def partner_of(self, tenant_id):
        return None

    def is_suspended(self, tenant_id, partner_id):
        return tenant_id == "acme"


def read_statuses(client, endpoint):
    urls = ("/portal/", portal_url(endpoint), admin_url(endpoint), LIST)
    statuses = {STATUS.search(client.get(url).text)[1] for url in urls}
    settings_tab = client.get(admin_url(endpoint), {"tab": "settings"}).text
    field = re.search(r'(?s)Status:</label>.*?"readonly">(.+?)(?: since|[,<])', settings_tab)[1]
    return statuses | {field.capitalize()}


@pytest.mark.parametrize("status", ["New", "Working", "Failing"])
@pytest.mark.parametrize("source", ["tenant", "partner", "class"])
@pytest.mark.slow
def test_suspension_is_shown_before_the_next_event(simulation, client, settings, status, source):
    endpoint = simulation.subscribe("standard")
    if status == "Failing":
        simulation.consumer.answer(SERVER_ERROR)
    if status != "New":
        simulation.emit()
    Tenant.objects.create(id="another", suspended_at=now())
    Partner.objects.create(id="another", suspended_at=now())
    assert read_statuses(client, endpoint) == {status}
    assert re.findall(r"(?i)(working|failing) 1\b", text_of(client.get(LIST))) == [status] * (status != "New")

    if source == "tenant":
        Tenant.objects.create(id="acme", suspended_at=now())
    elif source == "partner":
        Tenant.objects.create(id="acme", partner=Partner.objects.create(id="agency", suspended_at=now()))
    else:
        settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.SuspendingTenancy"}
    assert read_statuses(client, endpoint) == {"Suspended"}
    page = text_of(client.get(portal_url(endpoint)))
    assert "The customer is suspended." in page
    assert "Send test event" not in page
    assert not re.search("Send test event|Resend", client.get(admin_url(endpoint)).text)
    if source != "class":
        for state, count in {"working": 0, "failing": 0, "suspended": 1}.items():
            assert len(client.get(LIST, {"state": state}).context["cl"].rows) == count


def test_deleted_endpoint_is_not_called_disabled(simulation, client):
    endpoint = simulation.subscribe("standard")
    endpoints.delete(endpoint)
    for url in (admin_url(endpoint), f"{LIST}?state=deleted"):
        assert STATUS.search(client.get(url).text)[1] == "Deleted"


def test_endpoint_without_event_types_is_not_ready_anywhere(simulation, client):
    assert read_statuses(client, simulation.subscribe("standard", events=[])) == {"Not ready"}


@pytest.mark.parametrize("has_expired", [True, False])
@pytest.mark.slow
def test_enable_is_offered_only_if_it_works(simulation, client, has_expired):
    endpoint = simulation.subscribe("strict")
    simulation.consumer.answer(REJECTED)
    simulation.emit()
    switch(simulation, enabled=False)
    Endpoint.objects.update(expires_at=now() + timedelta(minutes=-1 if has_expired else 60))
    for url in (portal_url(endpoint), admin_url(endpoint), LIST):
        assert bool(re.search(r'/(turn-on|enable)/"', client.get(url).text)) != has_expired, url
    assert ("Contact support to extend it." in client.get(portal_url(endpoint)).text) == has_expired
    assert ("#expires_at" in client.get(admin_url(endpoint)).text) == has_expired
    assert 'id="expires_at"' in client.get(admin_url(endpoint), {"tab": "settings"}).text
    assert "Replay selected" not in client.get(portal_url(endpoint)).text


def test_enable_in_an_old_tab_explains_the_expiry(simulation, client):
    endpoint = simulation.subscribe("standard")
    switch(simulation, enabled=False)
    Endpoint.objects.update(expires_at=now() - timedelta(minutes=1))
    assert "Contact support to extend it." in client.post(f"{portal_url(endpoint)}turn-on/").text


@pytest.mark.parametrize(("status", "links"), [(413, 1), (400, 1), (500, 0)])
def test_delivered_batch_leads_to_its_size_if_it_was_rejected(simulation, client, settings, status, links):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_OPTIONS": ["batch"]}
    endpoints.update(simulation.subscribe("standard"), batch={"max_events": 4})
    simulation.consumer.answer(reply(f"{status} No"))
    delivery, *_ = simulation.emit(4)
    assert [attempt.http_status for attempt in simulation.run_schedule(delivery)] == [status, 200]
    assert client.get(portal_url(delivery, "delivery")).text.count("?field=batch#batch") == links


@pytest.mark.parametrize("is_offered", [True, False])
@pytest.mark.parametrize(
    ("status", "size", "may_be_too_large"),
    [(413, 4, True), (400, 4, True), (504, 4, True), (404, 4, False), (413, 1, False), (413, None, False)],
)
@pytest.mark.slow
def test_rejected_batch_leads_to_its_size(
    simulation, client, settings, is_offered, status, size, may_be_too_large
):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_OPTIONS": ["format", *["batch"] * is_offered]}
    endpoint = simulation.subscribe("standard")
    endpoints.update(endpoint, batch=size and {"max_events": size})
    simulation.consumer.always = reply(f"{status} No", b"at most 2 events")
    delivery, *_ = simulation.emit(4)
    for url in ("/portal/", portal_url(endpoint), portal_url(delivery, "delivery")):
        page = client.get(url).text
        assert ("?field=batch#batch" in page) == (may_be_too_large and is_offered), url
        assert ("contact support" in page) == (may_be_too_large and not is_offered), url
    assert ("Only the status of a response to a batch is stored." in page) == (size == 4)
    assert ('id="batch"' in client.get(portal_url(endpoint, "settings")).text) == is_offered
    assert (f"Up to {size} per request" in client.get(portal_url(endpoint), {"period": "24h"}).text) == bool(
        size
    )
    admin_page = client.get(admin_url(endpoint)).text
    assert ("field=batch#batch" in admin_page) == may_be_too_large
    assert "requests retried" not in admin_page
