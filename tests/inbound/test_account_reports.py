"""An operator sees a wrong secret and a reused ID, and a scanner causes only a few writes."""

import json
import logging
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.ops.scraping import scrape
from webhooks_app.core.providers import RequestRejected
from webhooks_app.extensions import InboundProvider, ParsedEvent
from webhooks_app.inbound import InboundWebhook, last_requests
from webhooks_app.models import InboundAccount, InboundEvent
from webhooks_app.ops.doctor import Level
from webhooks_app.ops.doctor.inbound_accounts import check_accounts
from webhooks_app.testing import build_provider_request

pytestmark = pytest.mark.django_db

METRIC = "webhook_inbound_request_age_seconds"
ACCOUNT = {"scheme": f"{__name__}.Crm", "secrets": ["right"]}


class Crm(InboundProvider):
    def verify(self, request, secret):
        return request.headers["x-token"] == secret

    def events(self, request):
        return [ParsedEvent(item["id"], item["type"], json.dumps(item).encode()) for item in request.json()]


def find_any_account(provider, tenant):
    return ACCOUNT


@pytest.fixture
def post(client, configure):
    configure(INBOUND_SECRETS={"crm": ACCOUNT, "crm/acme": ACCOUNT, "idle": ACCOUNT})

    def send(name, token="right", items=({"id": "1", "type": "deal.won"},)):
        response = client.post(f"/webhooks/in/{name}/", items, "application/json", headers={"X-Token": token})
        return response.status_code

    return send


def diagnose():
    findings = list(check_accounts())
    assert {finding.level for finding in findings} == {Level.OK}
    return [finding.message for finding in findings]


def test_doctor_and_metric_show_a_wrong_secret(post):
    assert post("crm") == 200
    InboundAccount.objects.update(accepted_at=timezone.now() - timedelta(hours=3, minutes=1))
    assert (post("crm", "outdated"), post("crm/acme")) == (401, 200)
    assert diagnose() == [
        "crm: last accepted request 3 h ago, last rejected request 0 min ago (the signature does not match)",
        "crm/acme: last accepted request 0 min ago, no rejected request",
        "idle: no accepted request, no rejected request",
    ]
    hours = {name.removeprefix(METRIC): age // 3600 for name, age in scrape().items() if METRIC in name}
    assert hours == {"{crm}{accepted}": 3, "{crm}{rejected}": 0, "{crm/acme}{accepted}": 0}


def test_scanner_causes_no_query_after_its_first_request(post):
    post("crm", "wrong")
    with CaptureQueriesContext(connection) as queries:
        for number in range(5):
            assert (post("crm", f"wrong{number}"), post(f"unknown{number}")) == (401, 404)
    assert not queries


def test_made_up_tenants_add_few_rows_and_no_series(post, configure, monkeypatch):
    configure(INBOUND_SECRETS=f"{__name__}.find_any_account")
    monkeypatch.setattr(last_requests, "MAX_NEVER_ACCEPTED_ACCOUNTS", 2)
    for number in range(5):
        post(f"crm/{number}", "wrong")
    post("crm/acme")
    post("crm/acme", "outdated")
    assert sorted(message.partition(":")[0] for message in diagnose()) == [
        "crm",
        "crm/0",
        "crm/1",
        "crm/acme",
    ]
    assert len([name for name in scrape() if METRIC in name]) == 2


def test_response_does_not_depend_on_the_record(post):
    def fail(execute, sql, *args):
        if "inboundaccount" in sql:
            raise OperationalError
        return execute(sql, *args)

    with connection.execute_wrapper(fail):
        assert (post("crm", "wrong"), post("crm")) == (401, 200)
    assert InboundEvent.objects.count() == 1


def test_account_without_recent_requests_is_pruned(post):
    post("crm/acme")
    post("idle", "wrong")
    post("crm")
    InboundAccount.objects.filter(provider="crm").update(accepted_at=timezone.now() - timedelta(days=400))
    post("crm", "wrong")
    call_command("webhooks_prune", verbosity=0)
    assert sorted(map(str, InboundAccount.objects.all())) == ["crm", "idle"]


@pytest.mark.parametrize("in_one_request", [False, True])
@pytest.mark.parametrize(
    ("change", "levels"), [({}, []), ({"attempt": 2}, ["INFO"]), ({"type": "deal.lost"}, ["WARNING"])]
)
def test_different_event_under_a_known_id_is_logged(post, caplog, change, levels, in_one_request):
    caplog.set_level(logging.INFO, "webhooks_app.inbound")
    first = {"id": "1", "type": "deal.won"}
    later = [first | change, first | {"id": "2"}]
    for items in [[first, *later]] if in_one_request else [[first], later]:
        assert post("crm", items=items) == 200
    assert [record.levelname for record in caplog.records if "duplicate" in record.message] == levels
    stored = InboundEvent.objects.order_by("event_id").values_list("type", "repeats")
    assert list(stored) == [("deal.won", 0 if in_one_request else 1), ("deal.won", 0)]


def test_provider_class_can_be_tested_without_a_client():
    request = build_provider_request(
        "[]", {"X-Token": "right"}, url="https://x.test/in/?a=1", now=1_800_000_000
    )
    assert Crm().verify(request, "right")
    assert (Crm().events(request), request.query) == ([], {"a": "1"})
    request.check_timestamp("1800000100")
    with pytest.raises(RequestRejected, match="milliseconds"):
        request.check_timestamp("1800000100000")


def test_webhooks_in_a_test_have_different_ids():
    assert len({InboundWebhook("crm", "deal.won", b"{}").id for _ in range(2)}) == 2
