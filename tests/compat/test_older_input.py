"""Rules that were added after 0.1.0 do not break its settings, requests or stored rows."""

import re
from datetime import timedelta

import pytest
from django.core.checks import run_checks
from django.db import transaction

from tests.support.net.receiver import Receiver
from webhooks_app import Actor, conf, create_endpoint, emit, endpoints
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.destinations.policy import get_endpoint_policy
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Delivery, Endpoint, Partner, Tenant
from webhooks_app.worker import inline

from .client import Api
from .releases import ROOT

pytestmark = pytest.mark.django_db
URL = "https://hooks.customer.com/in"


@pytest.fixture(autouse=True)
def _settings(configure):
    hosts = {"hooks.customer.com": ["127.0.0.1"]}
    configure(POLICY_BOUNDS={}, QUEUE="poll", ALLOW_NETWORKS=["127.0.0.0/8"], STATIC_HOSTS=hosts)


@pytest.fixture
def api():
    return Api(create_api_key(operator("command", "test"), scope="platform", permissions=PERMISSIONS).key)


@pytest.mark.parametrize(
    ("overrides", "warning"),
    [
        ({"reply_bytes": 16_384}, "max_reply_bytes changes reply_bytes from 16384 to 8192"),
        ({"waits": [1, 2, 60]}, "min_wait changes waits from [1, 2, 60] to [5, 5, 60]"),
        ({"max_wait": 2}, "min_wait changes max_wait from 2 to 5"),
        ({"breaker": {"open_seconds": 5}}, "min_probe_wait changes open_seconds from 5 to 10"),
        ({"breaker": {"probe_seconds": 1}}, "min_probe_wait changes probe_seconds from 1 to 10"),
    ],
)
def test_override_within_the_old_bounds_is_clamped_with_a_warning(api, caplog, overrides, warning):
    fields = {"policy": "strict", "policy_overrides": overrides}
    created = api("POST", "webhooks", {"url": URL, "events": ["order.*"], **fields})
    assert f"The bound {warning}." in created["warnings"]
    assert api("PATCH", f"webhooks/{created['id']}", fields)["warnings"] == [f"The bound {warning}."]
    endpoints.update(created["id"], **fields)
    assert warning in caplog.text


def test_custom_policy_within_the_old_bounds_is_clamped_with_a_warning(configure):
    values = {"base": "strict", "waits": (1, 2), "reply_bytes": 16_384, "breaker": {"open_seconds": 5}}
    configure(POLICIES={"p": values})
    policy, messages = conf.policies()["p"], run_checks(tags=["webhooks"])
    assert (policy.waits, policy.reply_bytes, policy.breaker.open_seconds) == ((1, 2), 8192, 10)
    assert not any(message.is_serious() for message in messages)
    assert any("reply_bytes from 16384 to 8192" in message.msg for message in messages)


@pytest.mark.parametrize("policy", ["standard", "quick"])
def test_bound_that_the_operator_set_is_enforced(configure, policy):
    configure(POLICY_BOUNDS={"min_wait": 5})
    with pytest.raises(InvalidRequest, match="waits/0: must be from 5"):
        create_endpoint(URL, ["*"], policy=policy, policy_overrides={"waits": [1]})


def test_clamped_value_does_not_hide_an_invalid_one():
    with pytest.raises(InvalidRequest, match="policy_overrides/jitter"):
        create_endpoint(URL, ["*"], policy_overrides={"waits": [1], "jitter": 2})


def test_quick_policy_can_be_extended_and_given_a_shorter_timeout():
    overrides = {"waits": [1, 2, 4, 8, 16], "total_timeout": 3}
    policy = get_endpoint_policy(
        create_endpoint(URL, ["*"], policy="quick", policy_overrides=overrides).endpoint
    )
    assert (policy.waits, policy.connect_timeout, policy.total_timeout) == ((1, 2, 4, 8, 16), 3, 3)


@pytest.mark.parametrize("length", [64, 128])
def test_thousand_long_identities_are_accepted(api, length):
    identities = [str(number).zfill(length) for number in range(1000)]
    created = api("POST", "webhooks", {"url": URL, "events": ["*"], "identity_ids": identities})
    assert created["identity_ids"] == identities


@pytest.mark.parametrize("transport", ["requests", "auto"])
def test_stored_headers_with_reserved_names_are_sent_and_can_be_updated(configure, transport):
    sent = ["Webhook_Token", "baggage", "tracestate", "traceparent", "User_Agent", "ce.id", "X_A", "X-A"]
    framing = ["Transfer_Encoding", "Content_Length"]
    with Receiver(status=204, keep_alive=False) as receiver:
        configure(TRANSPORT=transport, REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
        endpoint, _ = create_endpoint(f"http://hooks.customer.com:{receiver.port}/in", ["*"])
        Endpoint.objects.update(headers=[{"name": name, "value": "old"} for name in sent + framing])
        endpoints.update(endpoint, headers=dict.fromkeys(sent + framing, "new"))
        with transaction.atomic():
            emit("order.paid", {})
        inline.run()
    [(headers, _)] = receiver.requests_by_name["in"]
    assert {name for name, value in headers.items() if value == "new"} == {name.lower() for name in sent}
    with pytest.raises(InvalidRequest, match="headers/0/name"):
        endpoints.update(endpoint, headers={"Webhook_Other": "new"})


def upgrade_page_example(word):
    page = (ROOT / "docs/howto/upgrade-steps.md").read_text("utf-8")
    blocks = re.findall(r"(?s)```python\n(.*?)```", page)
    return next(block for block in blocks if word in block)


def test_upgrade_page_restores_the_old_limits_and_protocol(configure):
    values = {}
    exec(upgrade_page_example("POLICY_BOUNDS"), {"WEBHOOKS": values})
    configure(
        **values, POLICIES={"p": {"base": "strict", "default_signing": ["v1"], "default_format": "envelope"}}
    )
    overrides = {"waits": [1], "reply_bytes": 16_384}
    endpoint, secret = create_endpoint(URL, ["*"], policy="p", policy_overrides=overrides)
    assert (get_endpoint_policy(endpoint).waits, get_endpoint_policy(endpoint).reply_bytes) == ((1,), 16_384)
    assert (endpoint.format, secret[:6]) == ("envelope", "whsec_")


@pytest.mark.parametrize("workers_ran", [False, True])
def test_upgrade_page_finds_and_restores_endpoints_of_a_former_partner(capsys, workers_ran):
    partner = Partner.objects.create(pk="reseller")
    actor = Actor("key", "1", "partner", "reseller", permissions={"webhooks:manage"})
    for name in ("stayed", "left"):
        tenant = Tenant.objects.create(pk=name, partner=partner)
        endpoint, _ = create_endpoint(URL, ["order.*"], tenant=tenant, actor=actor)
    Tenant.objects.filter(pk="left").update(partner=None)
    with transaction.atomic():
        event = emit("order.paid", {}, tenant="left")
    if workers_ran:
        inline.fan_out()
    exec(upgrade_page_example("chosen_by_partner"), {})
    assert capsys.readouterr().out == f"{endpoint.public_id} left {URL}\n"
    endpoints.update(endpoint.public_id, enabled=False)
    endpoints.update(endpoint.public_id, enabled=True)
    if workers_ran:
        endpoints.recover(endpoint, endpoint.created_at - timedelta(days=1))
        inline.run_jobs()
    inline.fan_out()
    assert Delivery.objects.get(endpoint=endpoint, state="pending").event.public_id == event.id
