"""The public functions that manage endpoints and portal links, used against a real receiver."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from uuid import UUID

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.utils import timezone
from django.utils.translation import gettext_lazy
from standardwebhooks import Webhook, WebhookVerificationError

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import Actor, create_endpoint, create_portal_link, emit, endpoints, revoke_portal_link
from webhooks_app.actions.access import quotas
from webhooks_app.exceptions import ConfigurationError, InvalidRequest, NotFound, PermissionDenied
from webhooks_app.inbound import verify
from webhooks_app.models import ApiKey, AuditEntry, Event
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
# A URLconf without the portal.
urlpatterns = []


@pytest.fixture
def url(receiver, network):
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
    return f"http://hooks.customer.com:{receiver.port}/in"


def deliver(tenant="acme"):
    with transaction.atomic():
        event = emit("order.paid", {}, tenant=tenant)
    inline.run()
    return event.id


def verified_ids(receiver, secret):
    for headers, body in receiver.requests:
        Webhook(secret).verify(body, headers)
    return [headers["webhook-id"] for headers, _ in receiver.requests]


def test_endpoint_receives_only_its_tenants_events(url, receiver):
    endpoint, secret = create_endpoint(url, ["order.*"], tenant="acme")
    deliver("other")
    assert [deliver()] == verified_ids(receiver, secret)
    entry = AuditEntry.objects.get(target_id=endpoint.public_id)
    assert (entry.action, entry.actor_kind, entry.actor_id) == ("webhook.registered", "system", "python")


@pytest.mark.django_db(transaction=True)
def test_endpoint_is_part_of_a_signup_transaction(url, receiver):
    with transaction.atomic():
        create_endpoint(url, ["*"], tenant="abandoned")
        transaction.set_rollback(True)
    with transaction.atomic():
        customer = Group.objects.create(name="Acme")
        endpoint, secret = create_endpoint(url, ["*"], tenant=customer)
        event = emit("account.created", {}, tenant=customer)
    inline.run()
    assert list(endpoints.list()) == [endpoint]
    assert verified_ids(receiver, secret) == [event.id]


@pytest.mark.django_db(transaction=True)
def test_simultaneous_signups_are_not_throttled(url, network, monkeypatch):
    network(MAX_WAITING_REQUESTS=1)
    barrier, check_url = threading.Barrier(3, timeout=TIMEOUT_SECONDS), quotas.check_endpoint_url

    def slow_lookup(*args, **kwargs):
        barrier.wait()
        return check_url(*args, **kwargs)

    def sign_up(tenant):
        try:
            return create_endpoint(url, ["*"], tenant=tenant).endpoint.tenant_id
        finally:
            connection.close()

    monkeypatch.setattr(quotas, "check_endpoint_url", slow_lookup)
    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(sign_up, "abc")) == ["a", "b", "c"]


@pytest.mark.parametrize("tenant", ["acme", 0, UUID(int=7)])
def test_tenant_is_given_as_in_emit(url, receiver, tenant):
    endpoint, secret = create_endpoint(url, ["*"], tenant=tenant)
    assert endpoint.tenant_id == str(tenant)
    assert [deliver(tenant)] == verified_ids(receiver, secret)


def test_repr_hides_credentials(url):
    created, link = create_endpoint(url, ["*"], tenant="acme"), create_portal_link("acme")
    assert created.secret not in f"{created} {created!r}"
    assert link.url not in repr(link)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("url", "not a URL"),
        ("event_types", "order.*"),
        ("tenant", ""),
        ("tenant", True),
        ("tenant", Group()),
        ("partner", "in addition to the tenant"),
        ("policy", "unknown"),
        ("identity_ids", "42"),
    ],
)
def test_error_names_the_argument_and_keeps_the_transaction_usable(url, name, value):
    with pytest.raises(InvalidRequest) as raised:
        create_endpoint(**{"url": url, "event_types": ["*"], "tenant": "acme", name: value})
    assert [path for path, _ in raised.value.errors] == [name]
    assert not endpoints.list().exists()


@pytest.mark.parametrize(
    ("name", "others"),
    [("tenant", {}), ("partner", {}), ("tenant", {"partner": "reseller"}), ("partner", {"tenant": "acme"})],
)
def test_none_is_rejected_as_an_owner(url, name, others):
    for function, arguments in (
        (create_endpoint, (url, ["*"])),
        (create_portal_link, ()),
        (endpoints.list, ()),
    ):
        with pytest.raises(InvalidRequest, match=f"^{name}: must not be None"):
            function(*arguments, **{name: None}, **others)
    assert not endpoints.list().exists()
    assert not ApiKey.objects.exists()


def test_none_is_rejected_as_an_environment_filter():
    with pytest.raises(InvalidRequest, match="environment: "):
        endpoints.list(environment=None)


def test_platform_endpoint_receives_the_events_of_every_tenant(url, receiver):
    _, secret = create_endpoint(url, ["*"], platform=True)
    assert [deliver("acme"), deliver("other")] == verified_ids(receiver, secret)


def test_unknown_keyword_is_a_type_error(url):
    with pytest.raises(TypeError, match="unexpected keyword argument 'tenant_id'"):
        create_endpoint(url, ["*"], tenant_id="acme")


def test_get_and_list_are_restricted_to_the_given_tenant(url):
    own, other = (create_endpoint(url, ["*"], tenant=name).endpoint for name in ("acme", "other"))
    assert list(endpoints.list()) == [own, other]
    assert list(endpoints.list(tenant="acme")) == [own]
    assert not endpoints.list(environment="test")
    assert endpoints.get(own.public_id, tenant="acme") == endpoints.get(own.pk) == own
    for reference in (other, other.public_id, other.pk, "\x00", 2**70):
        with pytest.raises(NotFound):
            endpoints.get(reference, tenant="acme")
    with pytest.raises(InvalidRequest, match="tenant: must not be None"):
        endpoints.list(tenant=None)


def test_actor_limits_access_and_is_audited(url):
    other, _ = create_endpoint(url, ["*"], tenant="other")
    manager = Actor("user", "7", "tenant", "acme", permissions={"webhooks:manage"})
    own, _ = create_endpoint(url, ["*"], actor=manager)
    assert AuditEntry.objects.get(tenant_id="acme").actor_id == "7"
    with pytest.raises(NotFound):
        endpoints.delete(other, actor=manager)
    with pytest.raises(PermissionDenied):
        endpoints.pause(own, actor=Actor("user", "8", "tenant", "acme", permissions={"webhooks:read"}))


def test_update_pause_resume_and_delete(url, receiver):
    endpoint, secret = create_endpoint(url, ["user.*"], tenant="acme", identity_ids=[5])
    assert endpoint.identity_ids == ["5"]
    endpoints.update(endpoint, event_types=["order.*"], identity_ids=None, headers={"X-Team": "blue"})
    assert endpoints.pause(endpoint).state.paused
    event_id = deliver()
    assert receiver.requests == []
    assert not endpoints.resume(endpoint).state.paused
    inline.run()
    endpoints.delete(endpoint)
    deliver()
    assert verified_ids(receiver, secret) == [event_id]
    assert receiver.requests[0][0]["x-team"] == "blue"
    assert not endpoints.list()


def test_rotate_and_test(url, receiver):
    endpoint, old = create_endpoint(url, ["*"], tenant="acme")
    _, new = endpoints.rotate(endpoint, overlap_hours=0)
    attempt = endpoints.test(endpoint)
    assert (attempt.status, attempt.http_status) == ("succeeded", 200)
    assert verified_ids(receiver, new) == [attempt.event_id]
    with pytest.raises(WebhookVerificationError):
        verified_ids(receiver, old)


def test_public_key_verifies_asymmetric_signatures(url, receiver):
    endpoint, secret = create_endpoint(url, ["*"], tenant="acme", signing=["v1a"])
    event_id = deliver()
    [(headers, body)] = receiver.requests
    assert secret == ""
    assert verify(body, headers, endpoints.public_keys(endpoint)).id == event_id


def test_recover_and_replay(url, receiver):
    missed = deliver()
    endpoint, secret = create_endpoint(url, ["*"], tenant="acme")
    endpoints.recover(endpoint, since=timezone.now() - timedelta(hours=1))
    inline.run_jobs()
    inline.run()
    result = endpoints.replay(endpoint, [missed, "unknown"])
    inline.run()
    assert (result.queued, [each.event_id for each in result.skipped]) == (1, ["unknown"])
    assert verified_ids(receiver, secret) == [missed, missed]


def test_portal_link_shows_one_tenant_until_it_is_revoked(url, client):
    own, other = (create_endpoint(url, ["*"], tenant=name).endpoint for name in ("acme", "other"))
    link = create_portal_link(tenant="acme")
    page = client.get(link.url, follow=True)
    assert own.public_id in page.text
    assert other.public_id not in page.text
    revoke_portal_link(link)
    assert own.public_id not in client.get(page.redirect_chain[-1][0]).text


def test_portal_link_takes_its_host_from_the_setting_or_the_request(rf, network):
    assert create_portal_link("acme").url.startswith("/portal/")
    assert create_portal_link("acme", request=rf.get("/")).url.startswith("http://testserver/portal/")
    network(SITE_URL="https://app.example.com")
    assert create_portal_link("acme", request=rf.get("/")).url.startswith("https://app.example.com/portal/")


def test_portal_link_needs_an_owner_and_the_portal_urls(settings):
    with pytest.raises(InvalidRequest, match="tenant: is required"):
        create_portal_link()
    settings.ROOT_URLCONF = __name__
    with pytest.raises(ConfigurationError, match="not in the URLconf"):
        create_portal_link("acme")
    assert not ApiKey.objects.exists()


def test_sets_querysets_and_lazy_text_are_accepted(url):
    member = Group.objects.create(name="Member")
    endpoint, _ = create_endpoint(
        url,
        {"order.sent", "order.paid"},
        "acme",
        identity_ids=Group.objects.all(),
        description=gettext_lazy("Orders"),
    )
    endpoint = endpoints.get(f"{endpoint.public_id}\n")
    assert endpoint.events == ["order.paid", "order.sent"]
    assert (endpoint.identity_ids, endpoint.description) == ([str(member.pk)], "Orders")
    link = create_portal_link("acme", permissions={"webhooks:manage"})
    assert ApiKey.objects.get(public_id=link.id).permissions == ["webhooks:manage"]


def test_replay_accepts_a_queryset_or_pasted_ids(url, receiver):
    endpoint, secret = create_endpoint(url, ["*"], "acme")
    event_id = deliver()
    for event_ids in (Event.objects.values_list("public_id", flat=True), [f"{event_id}\n"]):
        endpoints.replay(endpoint, event_ids, webhook_id="same")
        inline.run()
    assert verified_ids(receiver, secret) == [event_id] * 3


def test_receiver_verifies_with_a_pasted_secret(url, receiver):
    _, secret = create_endpoint(url, ["*"], "acme")
    event_id = deliver()
    [(headers, body)] = receiver.requests
    assert verify(body, headers, f"\ufeff{secret}\u200b").id == event_id
