"""Every interface gives the same advice for a signed request that was rejected."""

import re
from datetime import timedelta

import pytest
from django.core import mail
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone, translation

from tests.portal.signatures import SECRET, create, deliver, read, receiver, run_test, verify_with
from tests.support.actions.builders import OPERATOR
from tests.support.api.client import Api
from tests.support.net.receiver import Reply
from tests.support.pages.admin import page_url
from tests.support.pipeline.fixtures import clock, wait
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.actions.retention.prune import prune
from webhooks_app.extensions import SignatureScheme
from webhooks_app.models import Attempt, AuditEntry, EndpointSecret, EndpointState
from webhooks_app.notifications.incidents import send_owner_emails

__all__ = ["clock", "receiver", "wait"]

SECRET_ADVICE = "with this endpoint's current signing secret and the raw body"
KEY_ADVICE = "with this endpoint's current public key and the raw body"
UNSIGNED_ADVICE = {
    400: "Check the server logs, and update the webhook handler to accept the payload.",
    401: "Exempt this URL from authentication, or add the required header to the endpoint.",
    403: "Allow POST requests from us to this URL.",
}
ENDED = "We stopped signing with an old secret on"


class NoSignature(SignatureScheme):
    name = label = "none"
    requires_key = False

    def sign(self, request, keys):
        return {"X-Timestamp": str(request.timestamp)}


def get_contact(endpoint):
    return ["it@acme.example"]


@pytest.fixture
def read_everywhere(visitor, admin_client, configure, wait):
    """Return a function that makes an endpoint fail, and returns what each interface then says."""
    configure(OWNER_EMAILS=f"{__name__}.get_contact")

    def fail_and_read(endpoint):
        customer = visitor("jo@acme")
        delivery = deliver(*({"order": number} for number in range(12)))
        wait(minutes=16)
        mail.outbox.clear()
        send_owner_emails()
        attempt = Attempt.objects.filter(delivery=delivery).latest("number")
        health = Api(client=customer).get(f"/webhooks/{endpoint.public_id}/health").json()
        return {
            "portal list": read(customer, "/portal/"),
            "portal endpoint": read(customer, f"/portal/{endpoint.public_id}/"),
            "portal reader": read(visitor("al@acme!"), f"/portal/{endpoint.public_id}/"),
            "portal delivery": read(customer, f"/portal/deliveries/{delivery.public_id}/"),
            "portal test": read(customer, run_test(customer, endpoint)),
            "admin overview": read(admin_client, "/admin/webhooks_app/"),
            "admin endpoint": read(admin_client, page_url("endpoint", endpoint.pk)),
            "admin delivery": read(admin_client, page_url("delivery", delivery.pk)),
            "admin attempt": read(admin_client, page_url("attempt", attempt.pk)),
            "api": "{code} {message} {fix}".format(**health["cause"]),
            "email": mail.outbox[0].body,
        }

    return fail_and_read


def find_pages(texts, text):
    return {name for name, page in texts.items() if text in page}


@pytest.mark.parametrize("status", UNSIGNED_ADVICE)
def test_signed_request_gets_advice_about_the_secret(receiver, read_everywhere, status):
    receiver.status = status
    endpoint = create(receiver)
    texts = read_everywhere(endpoint)
    assert find_pages(texts, SECRET_ADVICE) == set(texts)
    assert not find_pages(texts, UNSIGNED_ADVICE[status])
    assert not find_pages(texts, ENDED)
    assert texts["api"].startswith(f"status_{status} ")
    portal_pages = {name for name in texts if name.startswith("portal")}
    url = f"/portal/security/?endpoint={endpoint.public_id}"
    assert find_pages(texts, f"{url}#verify") == {"admin endpoint", "email"}
    assert find_pages(texts, f"{url}#signature-problems") == portal_pages
    assert find_pages(texts, "server requires authentication") == ({"api"} if status == 401 else set())
    if status == 401:
        assert find_pages(texts, "rejected the request (401 Unauthorized)") == set(texts) - {"api"}
        assert find_pages(texts, "also requires credentials") == set(texts) - portal_pages


@pytest.mark.parametrize(
    ("values", "response", "advice"),
    [
        ({"signing": ["v1a"]}, Reply(401), KEY_ADVICE),
        ({"signing": ["v1a", "v1"]}, Reply(401), SECRET_ADVICE),
        ({"signing": ["django-webhook"]}, Reply(401), SECRET_ADVICE),
        ({"headers": [{"name": "Authorization", "value": "Basic eDp5"}]}, Reply(401), SECRET_ADVICE),
        ({"signing": ["django-webhook"], "existing_secrets": []}, Reply(401), UNSIGNED_ADVICE[401]),
        ({"format": "slack"}, Reply(401), UNSIGNED_ADVICE[401]),
        ({}, Reply(403, headers={"cf-mitigated": "challenge"}), "Allow our IP addresses in the firewall"),
        ({}, Reply(404), "Correct the endpoint's URL."),
    ],
)
@pytest.mark.slow
def test_advice_depends_on_the_request_and_the_response(receiver, read_everywhere, values, response, advice):
    receiver.on("in", response)
    texts = read_everywhere(create(receiver, **values))
    assert find_pages(texts, advice) == set(texts)
    is_about_signature = advice in (KEY_ADVICE, SECRET_ADVICE)
    assert find_pages(texts, "and the raw body") == (set(texts) if is_about_signature else set())


@pytest.mark.parametrize(("status", "is_linked"), [(419, True), (422, True), (404, False)])
def test_status_of_a_frameworks_csrf_protection_links_to_its_fix(receiver, visitor, status, is_linked):
    receiver.status = status
    customer = visitor("jo@acme")
    page = read(customer, run_test(customer, create(receiver)))
    assert ('#signature-problems">Check CSRF protection' in page) is is_linked
    assert SECRET_ADVICE not in page
    if is_linked:
        causes = read(customer, re.search('href="([^"]*)#signature-problems', page)[1])
        assert re.findall(r"<details\s+open\s*>\s*<summary><b>(\w+)", causes) == ["CSRF"]


def test_415_does_not_name_a_type_that_was_not_sent(receiver, read_everywhere):
    receiver.status = 415
    texts = read_everywhere(create(receiver, format="cloudevents"))
    assert find_pages(texts, "Content-Type header names") == set(texts)
    assert find_pages(texts, "does not accept JSON") == {"api"}


@pytest.mark.parametrize("status", [404, 410])
def test_only_a_user_who_can_send_a_test_is_asked_to(receiver, visitor, status):
    receiver.status = status
    url = f"/portal/{create(receiver).public_id}/"
    deliver()
    assert "Then send a test" in read(visitor("jo@acme"), url)
    assert not re.search("send a test|Enable the endpoint", read(visitor("al@acme!"), url))


def test_401_with_an_oauth_token_names_the_secret_and_the_scope(receiver, visitor):
    token = b'{"access_token": "abc", "token_type": "Bearer"}'
    receiver.on("token", Reply(200, headers={"Content-Type": "application/json"}, body=token))
    receiver.status = 401
    oauth = {"token_url": receiver.url("token"), "client_id": "id", "client_secret": "a-long-secret"}
    customer = visitor("jo@acme")
    page = read(customer, run_test(customer, create(receiver, authentication={"oauth": oauth})))
    assert SECRET_ADVICE in page
    assert "scope and audience" in page
    assert "Edit the OAuth settings" in page


def test_custom_scheme_without_a_secret_does_not_sign(receiver, visitor, configure):
    configure(SIGNATURE_SCHEMES=[f"{__name__}.NoSignature"])
    receiver.status = 401
    customer = visitor("jo@acme")
    assert UNSIGNED_ADVICE[401] in read(
        customer, run_test(customer, create(receiver, signing=["none"], existing_secrets=[]))
    )


def test_rejected_signature_test_needs_no_fix(receiver, visitor, admin_client):
    receiver.status = 401
    run_test(visitor("jo@acme"), create(receiver), "forged-test")
    assert "No action is required." in read(admin_client, page_url("attempt", Attempt.objects.get().pk))


def test_handshake_is_not_signed(receiver, visitor, configure):
    configure(URL_PROOF="handshake")
    endpoint, customer = create(receiver), visitor("jo@acme")
    url = run_test(customer, endpoint)
    Attempt.objects.update(error="status_4xx", http_status=403)
    assert not receiver.posts
    assert UNSIGNED_ADVICE[403] in read(customer, url)


@pytest.mark.parametrize(
    ("values", "advice"),
    [({}, SECRET_ADVICE), ({"signing": ["django-webhook"], "existing_secrets": []}, UNSIGNED_ADVICE[401])],
)
def test_advice_is_the_same_when_a_retry_stores_no_signature(receiver, visitor, wait, values, advice):
    receiver.status = 401
    endpoint = create(receiver, **values)
    delivery = deliver()
    for _ in range(4):
        wait(hours=3)
    latest = Attempt.objects.latest("number")
    assert (latest.signature, latest.body_sha256) == ("", None)
    for path in (endpoint.public_id, f"deliveries/{delivery.public_id}"):
        assert advice in read(visitor("jo@acme"), f"/portal/{path}/")


@pytest.mark.parametrize(
    ("values", "advice"),
    [({}, KEY_ADVICE), ({"signing": ["django-webhook"], "existing_secrets": []}, UNSIGNED_ADVICE[401])],
)
def test_scheme_that_changed_after_the_attempt(receiver, visitor, values, advice):
    receiver.status = 401
    endpoint, customer = create(receiver, **values), visitor("jo@acme")
    url = run_test(customer, endpoint)
    rotate_secret(OPERATOR, endpoint, signing=["v1a"], overlap_hours=0)
    assert advice in read(customer, url)


def describe_end(at):
    return f"{ENDED} {at.day} {at:%b %Y %H:%M} UTC, after the last successful request."


@pytest.mark.parametrize(("hours", "is_pruned"), [(0, False), (24, False), (24, True)])
@pytest.mark.slow
def test_end_of_the_old_secret_is_named(receiver, read_everywhere, wait, hours, is_pruned):
    receiver.on("in", verify_with(SECRET))
    endpoint = create(receiver, secret=SECRET)
    assert deliver().state == "delivered"
    wait(hours=1)
    ends_at = timezone.now() + timedelta(hours=hours)
    rotate_secret(OPERATOR, endpoint, overlap_hours=hours)
    wait(hours=hours + 2)
    if is_pruned:
        prune()
        assert EndpointSecret.objects.count() == 1
    texts = read_everywhere(endpoint)
    assert find_pages(texts, describe_end(ends_at)) == set(texts)


@pytest.mark.parametrize(
    ("steps", "ending_step"),
    [
        ("success rotate:0 rotate:0", 1),
        ("success rotate:168 rotate:0", 2),
        ("rotate:0 success rotate:0", 2),
        ("test rotate:0", 1),
        ("success rotate:168", None),
        ("success rotate:0 success", None),
        ("success rotate:0 test", None),
        ("rotate:0", None),
        ("success rotate:0 forget", None),
    ],
)
def test_only_an_end_between_the_success_and_the_failure_is_named(
    receiver, visitor, wait, steps, ending_step
):
    endpoint, customer = create(receiver), visitor("jo@acme")
    times = []
    for step in steps.split():
        wait(hours=1)
        times.append(timezone.now())
        if step == "success":
            deliver()
        elif step == "test":
            run_test(customer, endpoint)
        elif step == "forget":
            AuditEntry.objects.all().delete()
        else:
            rotate_secret(OPERATOR, endpoint, overlap_hours=int(step.removeprefix("rotate:")))
    wait(hours=1)
    receiver.status = 401
    page = read(customer, run_test(customer, endpoint))
    assert SECRET_ADVICE in page
    assert ENDED not in page if ending_step is None else describe_end(times[ending_step]) in page


def test_rotation_does_not_explain_an_earlier_failure(receiver, visitor, wait):
    endpoint, customer = create(receiver), visitor("jo@acme")
    deliver()
    receiver.status = 401
    url = run_test(customer, endpoint)
    wait(hours=1)
    rotate_secret(OPERATOR, endpoint, overlap_hours=0)
    assert ENDED not in read(customer, url)


def test_advice_uses_the_customers_language_and_time_zone(receiver, visitor):
    endpoint, customer = create(receiver), visitor("jo@acme")
    deliver()
    rotate_secret(OPERATOR, endpoint, overlap_hours=0)
    receiver.status = 401
    with translation.override("de"), timezone.override("Asia/Tokyo"):
        page = read(customer, run_test(customer, endpoint))
        assert f"{timezone.localtime(EndpointSecret.objects.get().created_at):%Y %H:%M} JST" in page
    for english in ("We stopped", "Check that", "If the server"):
        assert english not in page


def test_endpoints_share_the_queries(receiver, visitor):
    customer = visitor("jo@acme")

    def count_queries(new_endpoints):
        endpoints = [create(receiver) for _ in range(new_endpoints)]
        receiver.status = 200
        for endpoint in endpoints:
            run_test(customer, endpoint)
            rotate_secret(OPERATOR, endpoint, overlap_hours=0)
        receiver.status = 401
        deliver()
        EndpointState.objects.update(consecutive_failures=9)
        with CaptureQueriesContext(connection) as queries:
            assert ENDED in read(customer, "/portal/")
        return len(queries)

    count_queries(1)
    assert count_queries(1) == count_queries(4)


def test_links_to_credentials_are_on_the_security_page(receiver, visitor):
    customer = visitor("jo@acme")
    endpoint = create(receiver)
    receiver.status = 401
    deliver()
    urls = (f"/portal/{endpoint.public_id}/", f"/portal/security/?endpoint={endpoint.public_id}")
    has_link = ["?field=headers" in read(customer, url) for url in urls]
    assert has_link == [False, True]
