"""Importing CSV and JSON files, and the rules that apply to every source."""

import csv
import hmac
import io
import json
from typing import Any

import pytest
from django.db.models.signals import post_save
from django.utils import timezone

from tests.support.commands import run
from tests.support.net.receiver import Receiver
from tests.support.pipeline.driving import tick
from webhooks_app import emit, endpoints, event_type
from webhooks_app.core.signing.keys import Ed25519
from webhooks_app.models import AuditEntry, Endpoint, EndpointState

from .samples import CSV, JSON, assert_sample_was_imported, load

__all__ = ["load"]

pytestmark = pytest.mark.django_db

HEADER, ROWS = CSV.split("\n", 1)


def delimited(delimiter: str) -> str:
    output = io.StringIO()
    csv.writer(output, delimiter=delimiter).writerows(csv.reader(io.StringIO(CSV)))
    return output.getvalue()


VARIANTS = {
    "csv clean": CSV,
    "csv byte order mark": delimited(";").encode("utf-8-sig"),
    "csv separator hint": "sep=;\r\n" + delimited(";"),
    "csv tabs": delimited("\t").encode("utf-16"),
    "csv macintosh": CSV.replace("\n", "\r"),
    "csv headings": HEADER.title().replace("_", " ") + "\n" + ROWS.replace("false", " FALSE\xa0"),
    "csv title": f"Webhooks; by URL,,\n\n{HEADER}\n,,,\n{ROWS}\n{HEADER}\n",
    "csv empty columns": "".join(f",{line},,\n" for line in CSV.splitlines()),
    "csv remarks": "".join(f"{line},Remarks\n" for line in CSV.splitlines()),
    "csv python": CSV.replace('""', "'").replace(
        "order.paid, order.shipped", "['order.paid', 'order.shipped']"
    ),
    "csv short rows": CSV.replace("false,,", "false"),
    "json float": JSON.replace('"id": 1', '"id": 1.0'),
    "json clean": JSON,
    "json powershell": JSON.encode("utf-16"),
    "json wrapped": f'{{"data": {JSON}}}'.replace("event_types", "eventTypes"),
    "json lines": "\n".join(map(json.dumps, json.loads(JSON))),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", VARIANTS)
def test_file_variants(load: Any, name: str):
    result = load(VARIANTS[name], source=name.split()[0])
    assert result.code == 0, result
    assert "Processing endpoint 1 of 2" in result.err
    assert_sample_was_imported()


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (",acme,", ",,", "tenant: is required"),
        (",acme,", ",1.23E+15,", "tenant: is a reformatted number"),
        (",acme,", ",12.0,", "tenant: is a reformatted number"),
        (",acme,", ",ac\0me,", "NUL"),
        ("1,acme", "1\0,acme", "external_id: must not contain NUL"),
        ("https://a", "http://a", "url:"),
        ("a.customer.com", "user:query-secret/@a.customer.com", "url:"),
        ('"order.paid, order.shipped"', "", "event_types: is required"),
        ('"order.paid, order.shipped"', "a,b", "no column heading"),
        ("the-first-shared-secret-of-acme", "", "--generate-secrets"),
        ("the-first-shared-secret-of-acme", "#NAME?", "formula error"),
        ("the-first-shared-secret-of-acme", "********", "secret: is a placeholder"),
        ("the-first-shared-secret-of-acme", "[REDACTED]", "secret: is a placeholder"),
        ("the-first-shared-secret-of-acme", "${vault://hooks}", "SECRET_RESOLVER"),
        ("the-first-shared-secret-of-acme,sha256", "${vault://hooks},", "signing: is required"),
        (",acme,", ",None,", "or NULL"),
        ("sha256", "", "signing: is required"),
        ("sha256", "sha256 v1a", "signing: must list only"),
        ("true", "", "enabled: must be true or false"),
        ('""team""', "team", "metadata: must be valid JSON"),
    ],
)
def test_invalid_row_is_listed_and_others_are_imported(load: Any, old: str, new: str, reason: str):
    result = load(CSV.replace(old, new))
    assert result.code == 1
    assert result.out.startswith("Not imported: line 2")
    assert reason in result.out.splitlines()[0]
    assert Endpoint.objects.get().external_id == "2"


@pytest.mark.parametrize(
    ("source", "content", "reason"),
    [
        ("csv", "", "empty"),
        ("csv", ROWS, "no header row"),
        ("csv", b"PK\x03\x04", "workbook"),
        ("csv", CSV.encode("utf-8-sig") + b"\xe9", "mixes encodings"),
        ("csv", CSV + '3,"acme\n', "Line 4 is not valid CSV"),
        ("csv", CSV.replace("enabled", "deleted"), "unknown columns: deleted"),
        ("json", JSON[:-9], "not valid JSON"),
        ("json", '{"tenant": "a", "tenant": "b"}', 'two values for "tenant"'),
    ],
    ids=list(range(8)),
)
def test_malformed_file_imports_nothing(load: Any, source: str, content: str, reason: str):
    assert reason in load(content, source=source).fault
    assert not Endpoint.objects.exists()


@pytest.mark.parametrize(("source", "text"), [("csv", CSV), ("json", JSON)], ids=["csv", "json"])
def test_other_encoding_must_be_named(load: Any, source: str, text: str):
    content = text.encode("cp1252")
    assert "--encoding cp1252" in load(content, source=source).fault
    assert "--encoding" in load(content, "--encoding", "hex", source=source).fault
    assert not Endpoint.objects.exists()
    assert load(content, "--encoding", "cp1252", source=source).code == 0
    assert_sample_was_imported()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_byte_order_mark_overrides_the_option(load: Any, encoding: str):
    assert load(CSV.encode(encoding), "--encoding", "cp1251", "--ignore-unknown").code == 0
    assert_sample_was_imported()


def test_utf16_without_byte_order_mark(load: Any):
    content = f"Список\n{CSV}".replace("Café, München", "").encode("utf-16-le")
    assert "--encoding" in load(content).fault
    assert load(content, "--encoding", "utf-16-le", "--dry-run").code == 0
    assert load(CSV.encode("utf-16-be")).code == 0
    assert_sample_was_imported()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_file_that_was_encoded_twice_is_rejected(load: Any, encoding: str):
    content = CSV.encode("utf-8-sig").decode("cp1252").encode(encoding)
    assert "encoded twice" in load(content, "--ignore-unknown").fault
    assert not Endpoint.objects.exists()


def test_truncated_row_is_not_imported(load: Any):
    result = load(CSV[: CSV.index("-of-acme")], "--signing", "sha256")
    assert "the file ends in the middle of this row" in result.out
    assert not Endpoint.objects.exists()


def test_filter_and_capitalized_choices(load: Any):
    item = json.loads(JSON)[0] | {"filter": {"data.paid": True}, "method": "Put", "environment": "Test"}
    load(json.dumps(item), source="json")
    endpoint = Endpoint.objects.get()
    assert (endpoint.filter, endpoint.method, endpoint.environment) == ({"data.paid": True}, "PUT", "test")


def test_url_is_stored_as_http_clients_send_it(load: Any):
    content = CSV.replace("a.customer.com/hooks", "a.customer.com/café%2F?to=ü#top")
    load(content)
    assert Endpoint.objects.get(external_id="1").url == "https://a.customer.com/caf%C3%A9%2F?to=%C3%BC"
    assert "differs" not in load(content).out


def test_warning_about_operational_events(load: Any):
    assert "operational events" not in load(CSV, "--dry-run").out
    assert "line 3: * includes operational events" in load(CSV, "--dry-run", "--policy", "strict").out
    assert "line 3: * includes operational events" in load(CSV.replace("0042", ""), "--platform").out


def resolve_secret(reference: Any) -> str:
    return {"tenants/acme/live/hooks": "shared-secret"}[reference.path]


@pytest.mark.parametrize("secret", ["shared-secret", "${vault://hooks}"])
def test_receiver_verifies_with_its_old_secret(load: Any, network: Any, secret: str):
    network(DEV_RECEIVERS=True, QUEUE="inline", SECRET_RESOLVER=f"{__name__}.resolve_secret")
    with Receiver() as receiver:
        load(f"tenant,url,events,secret\nacme,{receiver.origin},*,{secret}", "--signing", "sha256")
        emit("order.paid", {"id": 1}, tenant="acme")
        tick()
    [(headers, body)] = receiver.requests
    assert body == b'{"id":1}'
    assert f"sha256={hmac.digest(b'shared-secret', body, 'sha256').hex()}" in headers.values()


def test_reference_in_a_list_of_secrets_is_rejected(load: Any):
    item = json.loads(JSON)[0] | {"secret": None, "secrets": ["${vault://hooks}"]}
    assert "secrets: cannot contain a reference" in load(json.dumps(item), source="json").out
    assert not Endpoint.objects.exists()


def test_tenants_can_have_the_same_id_and_url(load: Any):
    content = "id,tenant,url,events\n" + "".join(f"1,{name},https://a.customer.com,*\n" for name in "ab")
    assert "Imported: 2." in load(content, "--generate-secrets").out
    assert "Already imported: 2." in load(content, "--generate-secrets").out
    assert [row.tenant_id for row in endpoints.list()] == ["a", "b"]


def test_second_run_reports_a_changed_secret_url(load: Any):
    load(CSV, "--format", "slack")
    assert "differs" not in load(CSV, "--format", "slack").out
    assert "its URL differs" in load(CSV.replace("token=", "key="), "--format", "slack").out


def test_dry_run_predicts_limits_and_duplicates(load: Any, network: Any):
    network(MAX_ENDPOINTS=2)
    content = "url,events,plan\n" + "".join(f"https://{host}.customer.com,*,x\n" for host in "aabc")
    for arguments, count in ((["--dry-run"], 0), ([], 2), ([], 2)):
        result = load(content, "--platform", "--generate-secrets", "--ignore-unknown", *arguments)
        assert "line 3 (a.customer.com): it duplicates line 2" in result.out
        assert "line 5 (c.customer.com): its owner has reached the limit of 2" in result.out
        assert Endpoint.objects.count() == AuditEntry.objects.count() == count


def test_endpoint_that_is_gone_leaves_room(load: Any, network: Any):
    network(MAX_ENDPOINTS=1)
    for host in "ab":
        load(f"url,events\nhttps://{host}.customer.com,*\n", "--platform", "--generate-secrets")
        EndpointState.objects.update(enabled=False, disabled_reason="gone", disabled_at=timezone.now())
    assert Endpoint.objects.count() == 2


def test_interrupted_import_continues(load: Any):
    def interrupt(instance: EndpointState, **_: Any) -> None:
        if instance.endpoint.external_id == "2":
            raise KeyboardInterrupt

    post_save.connect(interrupt, EndpointState)
    try:
        assert load(CSV).code == 130
    finally:
        post_save.disconnect(interrupt, EndpointState)
    assert "Imported: 1. Already imported: 1." in load(CSV).out
    assert_sample_was_imported()


def test_endpoint_from_a_concurrent_import_counts_as_imported(load: Any):
    def run_other_import(**_: Any) -> None:
        post_save.disconnect(run_other_import, EndpointState)
        assert "Imported: 1." in load(f"{HEADER}\n{ROWS.splitlines()[1]}\n").out

    post_save.connect(run_other_import, EndpointState)
    result = load(CSV)
    assert result.code == 0
    assert "Imported: 1. Already imported: 1." in result.out
    assert_sample_was_imported()


def test_second_run_keeps_edits_and_deletions(load: Any):
    load(CSV)
    first, second = endpoints.list()
    endpoints.update(first, event_types=["invoice.*"])
    endpoints.delete(second)
    assert "list of event types differs" in load(CSV).out
    assert endpoints.list().get().events == ["invoice.*"]
    load(CSV, "--restore-deleted")
    assert endpoints.list().count() == 2


def test_endpoints_that_need_url_proof_are_listed(load: Any, network: Any):
    network(URL_PROOF="challenge")
    for _ in range(2):
        assert load(CSV).out.startswith("Disabled until fixed: line 2")


def test_personal_fields_require_an_option(load: Any):
    event_type("order.paid", description="An order was paid.", personal=["email"])
    assert "Personal fields are not sent" in load(CSV, "--dry-run").out
    load(CSV, "--include-personal-fields")
    assert [row.acknowledged_fields for row in endpoints.list()] == [["order.paid:email"]] * 2


@pytest.mark.django_db(databases=["second"])
def test_separate_database(load: Any, network: Any):
    network(DATABASE="second", OUTBOX_DATABASES=["second"])
    assert [load(CSV, *arguments).code for arguments in (["--dry-run"], [], [])] == [0, 0, 0]
    assert_sample_was_imported()


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("csv", "Name the file"),
        ("csv missing.csv", "Cannot read missing.csv"),
        ("django-webhook", "has no table django_webhook_webhook"),
        ("django-webhook --database old", "not in DATABASES"),
        ("django-webhook --format raw", "--format cannot be used"),
    ],
)
def test_invalid_arguments(arguments: str, reason: str):
    assert reason in run("webhooks_import", *arguments.split()).fault


@pytest.mark.parametrize("arguments", [(), ("--dry-run",)])
@pytest.mark.parametrize(("scheme", "is_warned"), [("v2a", True), ("v1a", False)])
def test_v2a_receiver_needs_the_new_id(load: Any, scheme: str, is_warned: bool, arguments: tuple[str, ...]):
    key = Ed25519.from_random_bytes(b"a" * 48).text
    row = f"ep_1,https://hooks.customer.com/in,acme,order.paid,{key},{scheme}"
    result = load(f"id,url,tenant,events,secret,signing\n{row}", *arguments)
    assert result.code == 0, result
    assert ("Give the receiver the new ID" in result.out) is is_warned
