"""Tests that every host project must pass. A test module subclasses them and provides the `host` fixture."""

import json
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from .clients import Client, admin_client, api_client, place_order, portal_client, send_github_webhook
from .host import Host

API, PORTAL, ADMIN = "/webhooks/v1", "/webhooks/portal", "/admin/webhooks_app"
READ_ONLY_MODELS = "attempt|auditentry|delivery|event|inboundevent|job|outboxentry|refusedrecord"
# The routes that do not respond to GET with 200, as patterns of "area:name".
OTHER_STATUSES = {
    rf"admin:webhooks_app_({READ_ONLY_MODELS})_(add|delete)": 403,
    r"admin:webhooks_app_(apikey|topicsubscription)_delete": 403,
    r"api:receipts|portal:(resend|example)": 405,
    r"api:docs-redirect|admin:webhooks_app_(endpoint_search|event_waiting)": 302,
    r"portal:consumer": 404,  # Only a pull endpoint has this page.
    r"admin:webhooks_app_(tenant|partner)_(suspend|resume)": 404,  # The query string names the owner.
}
# The routes that need an extra.
EXTRA_OF_ROUTE = {"api:metrics": "prometheus", "api:schema": "schemas"}


def expected_status(route: str) -> int:
    return next((status for pattern, status in OTHER_STATUSES.items() if re.fullmatch(pattern, route)), 200)


def an_hour_ago() -> str:
    return (datetime.now(UTC) - timedelta(hours=1)).isoformat()


def deliver(host: Host, item: str) -> str:
    """Place an order, wait until its delivery is recorded, and return the delivery's ID."""
    place_order(host, item)
    host.wait_for(lambda: host.received("order.paid", item))
    api, event_id = api_client(host), host.received("order.paid", item)[0]["id"]

    def recorded() -> list[str]:
        deliveries = api.get(f"{API}/deliveries?status=succeeded").json()["data"]
        return [each["id"] for each in deliveries if each["event_id"] == event_id]

    host.wait_for(recorded)
    return recorded()[0]


def run_job(host: Host, action: str, body: dict) -> None:
    api = api_client(host)
    job = api.post(f"{API}/webhooks/{host.endpoint_id}/{action}", json=body, expect=202).json()
    host.wait_for(lambda: api.get(f"{API}/jobs/{job['id']}").json()["finished_at"])


class Scenarios:
    @pytest.fixture(autouse=True)
    def no_exception_is_logged(self, host: Host) -> Iterator[None]:
        yield
        logs = host.new_logs()
        if "Traceback" in logs:
            pytest.fail(logs, pytrace=False)

    def test_checks_pass_and_no_migration_is_missing(self, host: Host):
        assert "no issues" in host.manage("check", "--database=default", "--fail-level=WARNING")
        assert "No changes" in host.manage("makemigrations", "--check")

    def test_only_committed_events_are_delivered(self, host: Host):
        place_order(host, "declined", declined=True)
        deliver(host, "grüner Tee")
        host.wait_for(lambda: host.received("order.created", "grüner Tee"))
        assert len(host.received("order.paid", "grüner Tee")) == 1
        assert host.received("order.paid", "declined") == host.received("order.created", "declined") == []

    def test_provider_webhook_reaches_its_handler(self, host: Host):
        send_github_webhook(host, "imported")
        host.wait_for(lambda: host.received("order.imported", "imported"))

    def test_api_creates_an_endpoint_and_an_event(self, host: Host):
        api = api_client(host)
        body = {"url": f"{host.receiver.origin}/api", "events": ["invoice.*"], "tenant_id": "acme"}
        created = api.post(f"{API}/webhooks", json=body, expect=201)
        assert created.json()["signing"] == api.get(created.headers["Location"]).json()["signing"] == ["v1"]
        event = {"type": "invoice.sent", "data": {"number": 7}, "tenant_id": "acme"}
        first, repeated = (
            api.post(f"{API}/events", json=event, headers={"Idempotency-Key": "invoice-7"}, expect=202).json()
            for _ in range(2)
        )
        assert first == repeated
        host.wait_for(lambda: host.list_events("/api", created.json()["secret"]))

    def test_backfill_sends_an_existing_order(self, host: Host):
        place_order(host, "existing")
        host.wait_for(lambda: host.received("order.created", "existing"))
        run_job(host, "backfill", {})
        host.wait_for(lambda: len(host.received("order.created", "existing")) > 1)
        assert [event.get("backfill") for event in host.received("order.created", "existing")] == [None, True]

    def test_portal_resends_a_delivery(self, host: Host):
        page = f"{PORTAL}/deliveries/{deliver(host, 'resent')}/"
        assert "thanks" in portal_client(host).submit(page, {}, to=f"{page}resend/").text
        assert len(host.received("order.paid", "resent")) == 2

    def test_admin_adds_and_deletes_a_tenant(self, host: Host):
        admin, page = admin_client(host), f"{ADMIN}/tenant/globex"
        admin.submit(f"{ADMIN}/tenant/add/", {"id": "globex", "partner": "reseller"})
        assert "reseller" in admin.get(f"{page}/change/").text
        admin.submit(f"{page}/delete/", {})
        admin.get(f"{page}/change/", expect=302)

    def test_public_pages_need_no_login(self, host: Host):
        visitor = Client(host)
        assert visitor.get(f"{API}/docs", expect=302).headers["Location"] == f"{API}/docs/"
        for path in (f"{API}/docs/", f"{API}/openapi.json", f"{PORTAL}/addresses.json"):
            visitor.get(path)
        visitor.get(f"{API}/webhooks", expect=401)

    def test_every_page_and_its_static_files_load(self, host: Host):
        clients = {"admin": admin_client(host), "api": api_client(host), "portal": portal_client(host)}
        deliver(host, "listed")
        send_github_webhook(host, "listed")
        since = {"since": an_hour_ago()}
        run_job(host, "recover", since)
        run_job(host, "backfill", {})

        pages, failures, static_files = json.loads(host.manage("list_pages")), {}, set()
        for area, name, path in pages:
            route = f"{area}:{name}"
            if route in EXTRA_OF_ROUTE and EXTRA_OF_ROUTE[route] not in host.extras:
                continue
            query = since if area == "api" and name.endswith("missed") else {}
            response = clients[area].get(path, params=query, expect=None)
            if response.status_code != expected_status(route):
                failures[path] = response.status_code
            # psycopg2 returns binary columns as memoryview objects.
            assert "memory at 0x" not in response.text, path
            static_files.update(re.findall(r'"(/static/[^"]+\.\w+)"', response.text))
        assert not failures, json.dumps(failures)
        assert {area for area, _, _ in pages} == set(clients)
        assert any("webhooks_app" in path for path in static_files)
        for path in static_files:
            Client(host).get(path)


class CeleryAndSchemaScenarios(Scenarios):
    """Further tests for projects that have their own beat schedule and OpenAPI schema."""

    def test_beat_runs_both_schedules(self, host: Host):
        host.wait_for(lambda: "The shop's own periodic task ran." in host.logs())
        host.wait_for(lambda: re.search(r"Task webhooks\S*tick\S* succeeded", host.logs()))

    def test_project_schema_contains_only_its_own_api(self, host: Host):
        schema = json.loads(host.manage("spectacular", "--fail-on-warn", "--format=openapi-json"))
        assert list(schema["paths"]) == ["/shop/orders/"]
        assert list(schema["components"]["schemas"]) == ["Event"]
