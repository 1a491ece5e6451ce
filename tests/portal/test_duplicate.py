"""Duplicate opens the form for a new endpoint. A copy never receives more than its original."""

import json
import re
from datetime import timedelta
from html import unescape

import pytest
from django.db import transaction
from django.utils import timezone

from tests.portal.editing import OTHER_URL, URL, create
from tests.portal.layouts import override_templates
from tests.support.pages.admin import fields_of
from tests.support.pipeline.factories import PartnerFactory, TenantFactory
from tests.support.pipeline.fixtures import receiver
from webhooks_app import emit, endpoints
from webhooks_app.actions.endpoints.keys import get_current_schemes, load_active_keys
from webhooks_app.conf.definition import PORTAL_OPTIONS
from webhooks_app.event_types import event_type
from webhooks_app.models import AuditEntry, Endpoint
from webhooks_app.worker import inline

__all__ = ["receiver"]

ADD = "/portal/add/"
FLOW_URL = "https://a.logic.azure.com/workflows/ab/triggers/manual/paths/invoke?sig=hush"
SLACK_URL = "https://hooks.slack.com/services/T1/B1/hush"


@pytest.fixture(autouse=True)
def _catalog(configure):
    event_type("order.paid", personal=["email"])
    event_type("order.sent")
    event_type("user.joined")
    hosts = {host: ["127.0.0.1"] for host in ("*.hooks.test", "*.logic.azure.com", "hooks.slack.com")}
    configure(PORTAL_OPTIONS=PORTAL_OPTIONS, STATIC_HOSTS=hosts, PULL_ENDPOINTS=True)


def open_form(client, original):
    """Follow the link on the endpoint's page."""
    link = re.search(r'href="([^"]+)">\s*<b>Duplicate</b>', client.get(f"/portal/{original.public_id}/").text)
    return client.get(unescape(link[1]))


def save(client, page, **values):
    response = client.post(ADD, fields_of(page.text, **{"url": OTHER_URL, **values}))
    assert "Step 2 of 3" in response.text, response.context["form"].errors
    return Endpoint.objects.latest("pk")


def test_copy_has_the_options_but_no_secret(visitor):
    options = {
        "events": ["user.joined", "order.*"],
        "filter": {"data.total": {"$gte": 100}},
        "channels": ["eu", "us"],
        "rate_limit": {"per_second": 2.5, "burst": 7},
        "debounce": {"quiet_seconds": 30, "max_seconds": 100},
        "batch": {"max_events": 20, "max_seconds": 9},
        "format": "cloudevents",
        "method": "PUT",
        "api_version": "latest",
        "policy": "quick",
        "policy_overrides": {"waits": [30, 300], "total_timeout": 7},
    }
    oauth = {"token_url": "https://login.hooks.test/hush", "client_id": "hush", "client_secret": "hush"}
    headers = [{"name": "X-Team", "value": "hush"}, {"name": "X-Api-Key", "value": "hush"}]
    original = create(
        description="Orders", signing=["v2a"], headers=headers, authentication={"oauth": oauth}, **options
    )
    client = visitor("jo@acme")
    audit_count = AuditEntry.objects.count()
    page = open_form(client, original)
    assert (Endpoint.objects.count(), AuditEntry.objects.count()) == (1, audit_count)
    assert "hush" not in page.text
    assert fields_of(page.text)["url"] == ""
    assert "if the copy needs them: Authentication, Custom headers (X-Team, X-Api-Key)." in page.text
    assert "cannot" not in page.text.partition("Copy of Orders</h2>")[2].partition("</section>")[0]

    copy = save(client, page)
    assert {name: getattr(copy, name) for name in options} == {
        name: getattr(original, name) for name in options
    }
    assert (copy.url, copy.description) == (OTHER_URL, "Copy of Orders")
    assert (copy.headers, copy.authentication) == ([], None)
    assert list(get_current_schemes(load_active_keys(copy))) == ["v2a"]


RESTRICTIONS = {
    "filter": ({"filter": {"data.total": {"$gte": 100}}}, "Payload filter"),
    "channels": ({"channels": ["eu"]}, "Channels"),
    "identities": ({"identity_ids": ["7"]}, "Events of selected objects only"),
    "no identity": ({"identity_ids": []}, "Events of selected objects only"),
    "environment": ({"environment": "test"}, "Test events only"),
    "fields": ({"payload_mode": "snapshot", "fields": ["total"]}, "Selected payload fields only"),
}


def emit_variety():
    variants = [{}, {"channels": ["eu"]}, {"identity": "7"}, {"environment": "test"}, {"tenant": "sibling"}]
    with transaction.atomic():
        for total in (1, 100):
            for variant in variants:
                data = {"total": total, "note": "text", "email": "jo@example.com"}
                emit("order.paid", data, **{"tenant": "acme", **variant})


@pytest.mark.parametrize("user", ["jo@acme", "pat@partner:north"])
@pytest.mark.parametrize("has_options", [True, False])
@pytest.mark.parametrize("name", RESTRICTIONS)
def test_copy_receives_what_its_original_receives(visitor, configure, receiver, name, has_options, user):
    configure(PORTAL_OPTIONS=PORTAL_OPTIONS if has_options else [], UNPROVEN_RATE_LIMIT=None)
    PartnerFactory(id="north")
    for tenant in ("acme", "sibling"):
        TenantFactory(id=tenant, partner_id="north")
    options, label = RESTRICTIONS[name]
    original = create(**options)
    client = visitor(user)
    page = open_form(client, original)
    notice = "".join(re.findall("which you cannot change here: ([^<]*)", page.text))
    assert (label in notice) is not (has_options and name in ("filter", "channels"))
    assert ("Events of one customer only" in notice) is ("partner" in user)
    # The restrictions also survive a form with errors.
    copy = save(client, client.post(ADD, fields_of(page.text)))

    emit_variety()
    inline.run()
    received = [
        sorted((body["id"], json.dumps(body["data"])) for body in map(json.loads, bodies))
        for bodies in ([request.body for request in receiver.to(endpoint)] for endpoint in (original, copy))
    ]
    assert received[0] == received[1]
    assert bool(received[0]) is (name != "no identity")


def test_user_can_remove_a_filter_that_the_form_shows(visitor):
    client = visitor("jo@acme")
    page = open_form(client, create(filter={"data.total": 1}, channels=["eu"]))
    copy = save(client, page, filter="")
    assert (copy.filter, copy.channels) == (None, ["eu"])


@pytest.mark.parametrize("mode", ["fat", "snapshot"])
def test_personal_fields_are_not_copied(visitor, mode):
    original = endpoints.update(
        create(), payload_mode=mode, fields=["email", "total"], acknowledged_fields=["order.paid:email"]
    )
    client = visitor("jo@acme")
    page = open_form(client, original)
    assert "A payload filter that uses them can match more events" in page.text
    copy = save(client, page)
    expected = ("thin", []) if mode == "fat" else ("snapshot", ["total"])
    assert (copy.payload_mode, copy.fields, copy.acknowledged_fields) == (*expected, [])


def test_expiry_is_copied_and_an_expired_endpoint_is_not(visitor):
    original = create(expires_at=timezone.now() + timedelta(days=1))
    client = visitor("jo@acme")
    page = open_form(client, original)
    assert save(client, page).expires_at == original.expires_at
    Endpoint.objects.update(expires_at=timezone.now())
    assert "The endpoint has expired" in client.get(ADD, {"copy_of": original.public_id}).text


def test_forbidden_types_and_choices_are_left_out(visitor, configure):
    event_type("order.audited", permission="audit:read")
    configure(PORTAL_FORMATS=["envelope"], PORTAL_POLICIES=["quick"], PORTAL_SCHEMES=["v1"])
    original = create(events=["order.*", "user.*"], format="raw", policy="strict", signing=["v1a"])
    client = visitor("jo@acme")
    copy = save(client, open_form(client, original))
    assert copy.events == ["order.paid", "order.sent", "user.*"]
    assert (copy.format, copy.policy) == ("envelope", "standard")


def test_pin_that_cannot_be_copied_is_reported(visitor, configure):
    original = create(api_version="latest")
    configure(API_VERSION="2099-01-01")
    assert "pinned payload versions cannot be copied" in open_form(visitor("jo@acme"), original).text


@pytest.mark.parametrize(
    ("original_url", "original_format", "url", "expected"),
    [
        (URL, "envelope", FLOW_URL, ("envelope", None)),
        (URL, "envelope", SLACK_URL, ("slack", 1)),
        (FLOW_URL, "teams", SLACK_URL, ("slack", 1)),
        (FLOW_URL, "teams", OTHER_URL, ("teams", None)),
    ],
)
def test_chat_format_and_rate_follow_the_new_url(visitor, original_url, original_format, url, expected):
    original = endpoints.create(original_url, ["*"], tenant="acme", format=original_format).endpoint
    client = visitor("jo@acme")
    copy = save(client, open_form(client, original), url=url)
    assert (copy.format, copy.rate_limit and copy.rate_limit["per_second"]) == expected


@pytest.mark.parametrize("options", [PORTAL_OPTIONS, ["format"]])
def test_rate_is_copied_unless_the_copy_gets_a_default(visitor, configure, options):
    configure(PORTAL_OPTIONS=options)
    rate = {"per_second": 1, "burst": 4}
    values = {"tenant": "acme", "format": "raw", "rate_limit": rate, "description": "x" * 500}
    client = visitor("jo@acme")
    page = open_form(client, endpoints.create(SLACK_URL, ["*"], **values).endpoint)
    assert save(client, page, url=f"{SLACK_URL}2").rate_limit == rate


def test_copy_has_the_originals_destination_type(visitor, configure):
    configure(DESTINATIONS=["redis"])
    client = visitor("jo@acme")
    pulled = endpoints.create_pull(["order.paid"], tenant="acme", identity_ids=["7"]).endpoint
    copy = save(client, open_form(client, pulled))
    assert (copy.pull, copy.identity_ids) == (True, ["7"])
    assert copy.pull_token_sha256 != pulled.pull_token_sha256

    login = {"login": {"password": "hush"}}
    stream = endpoints.create("rediss://a.hooks.test/orders", ["*"], tenant="acme", authentication=login)
    page = open_form(client, stream.endpoint)
    assert "if the copy needs them: Queue or broker credentials." in page.text
    assert save(client, page, url="rediss://b.hooks.test/orders").kind == "redis"

    # The restrictions survive a change of the type.
    page = client.post(ADD, fields_of(open_form(client, pulled).text, switch_to="url"))
    copy = save(client, page)
    assert (copy.kind, copy.identity_ids) == ("https", ["7"])


def test_permissions_and_limits_apply(visitor, configure):
    original = create()
    query = {"copy_of": original.public_id}
    assert "Duplicate" not in visitor("jo@acme!").get(f"/portal/{original.public_id}/").text
    assert visitor("jo@acme!").get(ADD, query).status_code == 403
    assert visitor("jo@birch").get(ADD, query).status_code == 404
    assert visitor("jo@birch").post(ADD, {**query, "url": OTHER_URL, "events": "*"}).status_code == 404
    client = visitor("jo@acme")
    for text in ("", "\x00", "whk_" + "x" * 500):
        assert client.get(ADD, {"copy_of": text}).status_code == 404
    submitted = fields_of(open_form(client, original).text, url=OTHER_URL)
    configure(MAX_ENDPOINTS=1)
    assert "maximum number of endpoints" in client.post(ADD, submitted).text
    endpoints.delete(original)
    assert client.post(ADD, submitted).status_code == 404
    assert Endpoint.objects.count() == 1


def test_copy_survives_an_expired_login(visitor, client):
    long_filter = {"data.shop": {"$in": [f"{number:036}" for number in range(60)]}}
    original = create(identity_ids=["7"], filter=long_filter)
    client = visitor("jo@acme")
    submitted = fields_of(open_form(client, original).text, url=OTHER_URL, description="Staging")
    user = client.get("/portal/").wsgi_request.user
    client.logout()
    assert client.post(ADD, submitted).status_code == 302
    client.force_login(user)
    copy = save(client, client.get(ADD))
    assert (copy.description, copy.identity_ids, copy.filter) == ("Staging", ["7"], long_filter)


def test_template_that_would_lose_a_restriction_is_not_shown(visitor, settings, tmp_path):
    override_templates(
        settings, tmp_path, {"portal/fields.html": "{{ form.url }}{{ request.get_full_path }}"}
    )
    client = visitor("jo@acme")
    assert open_form(client, create()).status_code == 200
    assert "restrictions that the form cannot copy" in open_form(client, create(channels=["eu"])).text


@pytest.mark.parametrize("name", ["'copy_of'", "copy_of"])
def test_template_can_write_the_hidden_input_itself(visitor, settings, tmp_path, name):
    template = f'<input type="hidden" name={name} value="{{{{ form.copy_of.value }}}}">'
    override_templates(settings, tmp_path, {"portal/fields.html": template})
    client = visitor("jo@acme")
    page = open_form(client, create(channels=["eu"]))
    assert page.status_code == 200
    assert save(client, page, events_typed="order.*").channels == ["eu"]


def list_lost_options(page):
    match = re.search(r"does not get these options of the original: (.*?)\.", page.text)
    return match[1].split(", ") if match else []


@pytest.mark.parametrize(
    ("options", "lost", "lost_if_not_offered"),
    [
        ({}, [], []),
        ({"ordering": "fifo"}, ["Ordering", "Maximum concurrent requests"], []),
        ({"receipts": True, "min_in_flight": 5}, ["Minimum concurrent requests", "Receipts"], []),
        ({"policy_overrides": {"breaker": False}}, ["Custom rules for retries and failures"], []),
        ({"policy_overrides": {"waits": [60]}}, [], ["Custom rules for retries and failures"]),
        ({"format": "cloudevents", "method": "PUT"}, [], ["Payload format", "HTTP method"]),
        ({"batch": {"max_events": 5}, "signing": ["sha256"]}, [], ["Batches", "Signature schemes"]),
    ],
)
def test_page_names_the_options_that_are_not_copied(visitor, configure, options, lost, lost_if_not_offered):
    client = visitor("jo@acme")
    original = create(**options)
    page = open_form(client, original)
    assert list_lost_options(page) == lost
    copy = save(client, page)
    assert (copy.ordering, copy.max_in_flight, copy.receipts) == ("none", 100, False)
    configure(PORTAL_OPTIONS=[])
    assert list_lost_options(open_form(client, original)) == lost + lost_if_not_offered


@pytest.mark.parametrize(
    ("options", "titles"),
    [
        ({}, []),
        ({"format": "cloudevents"}, ["Advanced options", "More options", "Request format"]),
        (
            {"headers": [{"name": "Authorization", "value": "Bearer a"}, {"name": "X-Team", "value": "a"}]},
            ["Advanced options", "Authentication", "Custom headers"],
        ),
    ],
)
def test_only_sections_that_need_attention_are_open(visitor, options, titles):
    page = open_form(visitor("jo@acme"), create(**options))
    form = page.text.partition("Events to send")[2]
    assert re.findall(r"<details[^>]* open\s*>\s*<summary>\s*<b>(.*?)</b>", form) == titles
