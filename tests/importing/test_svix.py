"""Importing from a mock of Svix's API."""

import json
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from svix.api import Svix, SvixOptions
from svix.webhooks import Webhook

from tests.support.commands import Ran, run
from tests.support.net.receiver import Receiver
from tests.support.net.servers import Authority
from tests.support.pipeline.driving import tick
from webhooks_app import emit, endpoints
from webhooks_app.importing import svix_client

from .svix_mock import SECRET, TOKEN, SvixMock

pytestmark = pytest.mark.django_db


@pytest.fixture
def svix(monkeypatch: pytest.MonkeyPatch) -> Iterator[SvixMock]:
    monkeypatch.setenv("SVIX_AUTH_TOKEN", TOKEN)
    monkeypatch.setenv("no_proxy", "*")
    with SvixMock() as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(autouse=True)
def delays(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    recorded: list[float] = []
    monkeypatch.setattr(svix_client, "sleep", recorded.append)
    return recorded


def load(svix: SvixMock, *arguments: str) -> Ran:
    result = run("webhooks_import", "svix", "--svix-url", svix.url, *arguments, verbosity=2)
    assert not [secret for secret in (TOKEN, SECRET[6:], "p%40ss") if secret in repr(result)]
    return result


def test_official_client_can_read_the_mock(svix: SvixMock):
    svix.add_endpoint(svix.add_application(uid="acme"), eventTypes=["a.b"], throttleRate=5)
    client = Svix(TOKEN, SvixOptions(server_url=svix.url))
    (application,) = client.application.list().data
    (endpoint,) = client.endpoint.list(application.id).data
    assert (application.uid, endpoint.event_types, endpoint.throttle_rate) == ("acme", ["a.b"], 5)
    assert client.endpoint.get_secret(application.id, endpoint.id).key == SECRET
    assert client.endpoint.get_headers(application.id, endpoint.id).sensitive == []


def test_receiver_verifies_with_only_svix_headers(svix: SvixMock, network: Any):
    network(DEV_RECEIVERS=True, QUEUE="inline")
    with Receiver() as receiver:
        url = receiver.origin.replace("//", "//user:p%40ss@")
        path = svix.add_endpoint(svix.add_application(uid="acme"), url=url, channels=["eu"])
        svix.routes[f"{path}/headers"]["headers"] = {"X-Team": "billing"}
        assert load(svix).code == 0
        emit("order.paid", {"id": 1}, tenant="acme", channels=["us", "eu"])
        emit("order.paid", {"id": 2}, tenant="acme", channels=["us"])
        emit("order.paid", {"id": 3}, tenant="other", channels=["eu"])
        tick()
    [(headers, body)] = receiver.requests
    Webhook(SECRET).verify(body, {name: value for name, value in headers.items() if name.startswith("svix-")})
    assert json.loads(body) == {"id": 1}
    assert (headers["authorization"], headers["x-team"]) == ("Basic dXNlcjpwQHNz", "billing")


@pytest.mark.parametrize(("types", "rate"), [("eventTypes", "throttleRate"), ("filterTypes", "rateLimit")])
def test_current_and_earlier_field_names(svix: SvixMock, types: str, rate: str):
    application = svix.add_application(**{rate: 9})
    fields = {types: ["user.signed-up"], rate: 5}
    path = svix.add_endpoint(application, uid="main", metadata={"a": "b"}, disabled=True, **fields)
    assert load(svix).code == 0
    row = endpoints.list().get()
    assert path == f"/app/{row.tenant_id}/endpoint/{row.external_id}"
    assert (row.events, row.rate_limit["per_second"], row.state.enabled) == (["user.signed-up"], 5, False)
    assert row.metadata == {"a": "b", "svix_uid": "main"}


def test_pagination_rate_limits_and_outage(svix: SvixMock, delays: list[float]):
    applications = [svix.add_application() for _ in range(3)]
    paths = [svix.add_endpoint(application) for application in applications for _ in range(3)]
    svix.failures = {"/app": [(429, {"Retry-After": "17"}), (429, {})], f"{paths[4]}/secret": [(503, {})] * 8}
    assert "Run the command again" in load(svix).fault
    assert delays == [17, 2, 1, 2, 4, 8, 16, 32, 60]
    assert "Imported: 5. Already imported: 4." in load(svix).out
    assert endpoints.list().count() == 9
    assert svix.requests.count(f"{paths[0]}/secret") == 1


@pytest.mark.parametrize(
    ("route", "body", "reason", "states"),
    [
        ("headers", {"headers": {}, "sensitive": ["x-api-key"]}, "header x-api-key", [False]),
        ("transformation", {"enabled": True}, "a transformation", [False]),
        ("oauth-config", {"enabled": True}, "OAuth", [False]),
        ("mtls-config", {"enabled": True}, "client certificate", [False]),
        ("secret", {"key": "whpk_" + "A" * 43 + "="}, "Ed25519", []),
        ("secret", {"key": "whpk1_" + "A" * 43 + "="}, "Ed25519", []),
        ("secret", None, "404", []),
    ],
)
def test_every_run_lists_what_is_missing(svix: SvixMock, route: str, body: Any, reason: str, states: Any):
    svix.routes[f"{svix.add_endpoint(svix.add_application())}/{route}"] = body
    for arguments in (["--dry-run"], [], []):
        result = load(svix, *arguments)
        assert result.code == 1
        assert reason in result.out
    assert [row.state.enabled for row in endpoints.list()] == states


def test_netrc_does_not_replace_the_token(svix: SvixMock, monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    (tmp_path / "netrc").write_text("default login someone password something")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    assert load(svix).code == 0


def test_redirect_is_not_followed(svix: SvixMock):
    svix.failures = {"/app": [(307, {"Location": f"{svix.url}/elsewhere"})]}
    assert "responded with 307" in load(svix).fault
    assert svix.requests == ["/app"]


def test_advanced_destinations_are_listed(svix: SvixMock):
    svix.routes[f"{svix.add_application()}/destination"] = [{"id": "sink_1"}]
    assert "sink_1: Svix's advanced destinations" in load(svix).out


def test_tenant_from_metadata(svix: SvixMock):
    for metadata in ({"org": "7"}, {}):
        svix.add_endpoint(svix.add_application(metadata=metadata))
    assert "has no metadata.org" in load(svix, "--tenant-from", "metadata.org").out
    assert endpoints.list().get().tenant_id == "7"


@pytest.mark.parametrize("token", ["", "wrong", f"{TOKEN}\nx"])
def test_invalid_token(svix: SvixMock, monkeypatch: pytest.MonkeyPatch, token: str):
    monkeypatch.setenv("SVIX_AUTH_TOKEN", token)
    assert "SVIX_AUTH_TOKEN" in load(svix).fault


@pytest.mark.parametrize(
    ("body", "reason"),
    [("<html>", "does not match"), ({"data": [], "done": False, "iterator": "a"}, "twice")],
)
def test_unexpected_response(svix: SvixMock, body: Any, reason: str):
    svix.routes["/app"] = body
    assert reason in load(svix).fault


def test_key_that_is_revoked_during_the_import_stops_it(svix: SvixMock):
    path = svix.add_endpoint(svix.add_application())
    svix.routes[f"{path}/transformation"] = {"enabled": True}
    svix.failures[f"{path}/transformation"] = [(401, {})]
    assert "rejected the API key" in load(svix).fault
    assert not endpoints.list().exists()
    assert "Disabled until fixed: 1." in load(svix).out


def test_custom_ca_certificate_is_copied(svix: SvixMock, tmp_path: Path):
    certificate = Authority(tmp_path).bundle.read_text()
    svix.routes[f"{svix.add_endpoint(svix.add_application())}/ca"] = {"cert": certificate}
    assert load(svix).code == 0
    assert endpoints.list().get().authentication["ca_certificates"] == certificate


def test_warning_about_reserved_event_types(svix: SvixMock):
    svix.add_endpoint(svix.add_application(), eventTypes=["order.paid", "webhook.created"])
    assert 'start with "webhook." are reserved' in load(svix).out


def test_url_with_characters_that_svix_does_not_encode(svix: SvixMock):
    svix.add_endpoint(svix.add_application(), url="https://a.customer.com/a|b/[c]/50%?d={e}^f&g[]=%20")
    assert load(svix).code == 0
    assert endpoints.list().get().url == "https://a.customer.com/a%7Cb/%5Bc%5D/50%25?d=%7Be%7D%5Ef&g[]=%20"


def test_uid_is_omitted_from_full_metadata(svix: SvixMock):
    metadata = {"a": "b" * 4_080}
    svix.add_endpoint(svix.add_application(), uid="main-endpoint", metadata=metadata)
    assert "no room for the endpoint's uid" in load(svix).out
    assert endpoints.list().get().metadata == metadata


@pytest.mark.parametrize("name", ["order.type_{}", "type_{}"])
def test_long_list_of_event_types_selects_the_same_events(svix: SvixMock, network: Any, name: str):
    network(DEV_RECEIVERS=True, QUEUE="inline")
    with Receiver() as receiver:
        types = [name.format(number) for number in range(104)]
        svix.add_endpoint(svix.add_application(uid="acme"), url=receiver.origin, eventTypes=types)
        assert load(svix).code == 0
        assert "differs" not in load(svix).out
        for number in (0, 103, 104):
            emit(name.format(number), {"id": number}, tenant="acme")
        tick()
    assert sorted(json.loads(body)["id"] for _, body in receiver.requests) == [0, 103]


@pytest.mark.parametrize("disabled", [False, True])
@pytest.mark.parametrize(
    ("route", "body"),
    [("headers", {"headers": {}, "sensitive": ["Authorization"]}), ("transformation", {"enabled": True})],
)
def test_report_says_which_endpoints_to_leave_disabled(svix: SvixMock, route: str, body: Any, disabled: bool):
    svix.routes[f"{svix.add_endpoint(svix.add_application(), disabled=disabled)}/{route}"] = body
    line = load(svix).out.splitlines()[0]
    assert line.startswith("Disabled until fixed")
    assert ("also disabled in Svix" in line) == disabled


def test_report_names_the_rejected_header_type_and_channel(svix: SvixMock):
    types = ["good.type", "order..paid"]
    path = svix.add_endpoint(svix.add_application(), eventTypes=types, channels=["good", "c" * 129])
    svix.routes[f"{path}/headers"]["headers"] = {"good": "1", "X-City": "Zürich"}
    report = load(svix).out
    for name in ("order..paid", "c" * 129, "headers/X-City/value"):
        assert name in report
    assert "good" not in report
    assert "Zürich" not in report
    assert not endpoints.list().exists()
