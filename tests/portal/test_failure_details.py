"""The portal and the admin identify each endpoint, its exact failure and its missed events."""

from datetime import timedelta

import pytest
from django.contrib.auth.models import Permission, User
from django.utils import timezone

from tests.support.api import rows
from tests.support.pages.admin import list_url, page_url, verb_url
from webhooks_app import event_types
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState
from webhooks_app.worker import inline


def fail(error, status, headers=()):
    """Return a delivery whose second attempt, like most repeated failures, stored no response."""
    endpoint, now = rows.endpoint("acme"), timezone.now()
    delivery = rows.delivery(endpoint, last_error=error, attempts=2)
    for number, stored in enumerate([list(headers), []], start=1):
        rows.attempt(
            endpoint,
            delivery,
            number=number,
            status="failed",
            error=error,
            http_status=status,
            reply_headers=stored,
        )
    EndpointState.objects.filter(pk=endpoint.pk).update(
        consecutive_failures=9, last_error=error, first_failure_at=now, last_failure_at=now
    )
    return delivery


def test_endpoint_lists_show_each_exact_cause(visitor, admin_client):
    fail("status_4xx", 401)
    fail("status_4xx", 403, [["cf-mitigated", "challenge"]])
    fail("status_5xx", 503)
    for page in (visitor("jo@acme").get("/portal/").text, admin_client.get(list_url("endpoint")).text):
        for cause in ("401 Unauthorized", "firewall (Cloudflare)", "503 Service Unavailable"):
            assert cause in page


@pytest.mark.slow
def test_redirect_target_requires_access_to_responses(visitor, admin_client, client):
    delivery = fail("redirect", 301, [["Location", "https://user:pw@new.example/<in>?token=1"]])
    target = 'Redirect target: <span class="wh-url">https://new.example/&lt;in&gt;?********</span>'
    for path in ("", f"{delivery.endpoint.public_id}/", f"deliveries/{delivery.public_id}/"):
        assert target in visitor("jo@acme").get(f"/portal/{path}").text
    user = User.objects.create_user("support", is_staff=True)
    user.user_permissions.set(
        Permission.objects.filter(codename__in=["view_endpoint", "view_delivery", "view_attempt"])
    )
    client.force_login(user)
    for url in (
        "/admin/webhooks_app/",
        page_url("endpoint", delivery.endpoint_id),
        page_url("delivery", delivery.pk),
    ):
        assert target in admin_client.get(url).text
        page = client.get(url).text
        assert "returned a redirect" in page
        assert "new.example" not in page


def test_unnamed_endpoints_on_one_host_have_different_labels(visitor, admin_client):
    endpoints = [rows.delivery(rows.endpoint("acme")).endpoint for _ in range(2)]
    for page in (visitor("jo@acme").get("/portal/deliveries/"), admin_client.get(list_url("delivery"))):
        for endpoint in endpoints:
            assert f"x.hooks.test (…{endpoint.public_id[-5:]})" in page.text


def test_unnamed_endpoint_is_named_after_its_host(visitor):
    endpoint = rows.delivery(rows.endpoint("acme")).endpoint
    rows.endpoint("acme", description="Named")
    for path in ("", "deliveries/", f"{endpoint.public_id}/"):
        page = visitor("jo@acme").get(f"/portal/{path}").text
        assert ">x.hooks.test<" in page
        assert "(…" not in page


@pytest.mark.slow
@pytest.mark.parametrize("days", [0.01, 3])
def test_enabled_endpoint_offers_the_events_that_it_missed(visitor, admin_client, days):
    endpoint, start = rows.endpoint("acme", events=["order.*"]), timezone.now() - timedelta(days=days)
    disable(rows.OPERATOR, endpoint)
    Endpoint.objects.update(created_at=start - timedelta(days=1))
    EndpointState.objects.update(disabled_at=start)
    times = dict.fromkeys(("occurred_at", "recorded_at", "fanned_out_at"), start)
    for tenant, name in [
        ("acme", "order.paid"),
        ("acme", "order.sent"),
        ("acme", "a.b"),
        ("b", "order.paid"),
    ]:
        rows.event(tenant, type=name, **times)
    customer, url = visitor("jo@acme"), f"/portal/{endpoint.public_id}/"
    # A second, short interruption must not hide the first one.
    for action in ("turn-on", "turn-off", "turn-on"):
        page = customer.post(f"{url}{action}/", follow=True).text
    assert "Recover 2<" in page
    assert "2 events were missed" in visitor("reader@acme!").get(url).text
    assert "Recover 2<" in admin_client.get(page_url("endpoint", endpoint.pk)).text
    assert admin_client.get(verb_url(endpoint.pk, "recover")).context["presets"][0].total == 2

    label, since, count, _ = customer.get(f"{url}recover/").context["presets"][0]
    assert (label, count) == ("Since the first missed event", 2)
    customer.post(f"{url}recover/", {"since": since.isoformat(), "confirmed": "1"})
    inline.run_jobs()
    assert Delivery.objects.count() == 2
    assert "were missed" not in customer.get(url).text


@pytest.mark.parametrize("code", ["unauthorized_client", "access_denied", "invalid_client_id", "status_400"])
def test_failed_token_request_shows_its_code_to_those_who_may_read_responses(visitor, admin_client, code):
    delivery = fail("token_unavailable", None)
    Attempt.objects.update(detail=code)
    path = f"/portal/deliveries/{delivery.public_id}/"
    page = visitor("jo@acme").get(path).text
    assert "client ID, client secret, token URL" in page
    assert "There was no response" not in page
    assert "was not sent" not in page  # The receiver may have rejected an earlier token.
    assert code in page
    assert code in admin_client.get(page_url("delivery", delivery.pk)).text

    event_types.event_type(delivery.event.type, permission="audit:read")
    Attempt.objects.update(event_type=delivery.event.type)
    assert code not in visitor("jo@acme").get(path).text
