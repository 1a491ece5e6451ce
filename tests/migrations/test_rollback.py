"""A rollback stops before it loses configuration, and waits for locks without blocking other sessions."""

import re
import threading
from datetime import UTC, datetime
from typing import Any

import psycopg
import pytest
from django.apps import apps
from django.core.management import CommandError, call_command
from django.db import connection, connections
from django.db.migrations.executor import MigrationExecutor

from tests.migrations.rows import insert
from tests.support.brokers.pubsub import TOPIC_URL, make_key_file
from tests.support.databases import ALIAS, APP, Database
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import broadcast, endpoints, event_type
from webhooks_app.destinations import Broker
from webhooks_app.migrations._in_use import FINDERS, Tables
from webhooks_app.models import Endpoint, InboundEvent, OutboxEntry, Tenant
from webhooks_app.pipeline.emitting.broadcasts import BROADCAST_TYPE

from .statements import collected

URL = "https://hooks.customer.com/in"
SNAPSHOT = {"payload_mode": "snapshot", "fields": ["id"]}
QUEUE = "sqs://sqs.eu-west-1.amazonaws.com/123456789012/orders"
# The options of an endpoint, by a phrase of the line that must report it.
NEW_IN_0_3: dict[str, dict[str, Any]] = {
    "`filter`": {"filter": {"data.total": 1}},
    "`channels`": {"channels": ["eu"]},
    "`external_id`": {"external_id": "7"},
    "`metadata`": {"metadata": {"team": "a"}},
    "chat URL": {"url": "https://hooks.slack.com/services/T01/B01/abcdefghijklmnop", "format": "slack"},
    "a format that": {"format": "django-webhook", **SNAPSHOT},
    "scheme that": {"signing": ["svix"]},
    "`whsec_`": {"existing_secrets": ["a plain text secret of another sender"], "signing": ["sha256"]},
    "secret reference": {"headers": {"Authorization": "${vault://token}"}},
    "several hosts": {"url": "rediss://hooks.customer.com,hooks.slack.com/orders"},
    "IAM role": {"url": QUEUE, "authentication": {"role_arn": "arn:aws:iam::123456789012:role/webhooks"}},
}
NEW_IN_0_2: dict[str, dict[str, Any]] = {
    "`payload_mode`": SNAPSHOT,
    "other than `v1`": {"signing": ["v1a"]},
    "`receipts`": {"receipts": True},
    "`expires_at`": {"expires_at": datetime(2999, 1, 1, tzinfo=UTC)},
    "not HTTP": {"url": "rediss://hooks.customer.com/orders"},
}


def resolve(reference: object) -> str:
    return "secret"


@pytest.fixture
def project(db: None, settings: Any) -> None:
    hosts = ("hooks.customer.com", "hooks.slack.com", "sqs.eu-west-1.amazonaws.com", "pubsub.googleapis.com")
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "STATIC_HOSTS": dict.fromkeys(hosts, ("127.0.0.1",)),
        "ALLOW_NETWORKS": ["127.0.0.0/8"],
        "MAX_ENDPOINTS": 100,
        "DESTINATIONS": ["pubsub", "redis", "sqs"],
        "SECRET_RESOLVER": f"{__name__}.resolve",
        "AWS_PRINCIPAL_ARN": "arn:aws:iam::210987654321:role/sender",
    }


def create(url: str = URL, **options: Any) -> str:
    return endpoints.create(url, ["order.*"], "acme", **options).endpoint.public_id


def read_refusal(target: str) -> str:
    """Try to roll back the suite's database, and return the error. No statement may change anything."""
    with collected(connection) as statements, pytest.raises(CommandError) as raised:
        call_command("migrate", APP, target, verbosity=0)
    assert not [sql for sql in statements if re.match("ALTER|CREATE|DELETE|DROP|LOCK|UPDATE", sql)]
    return str(raised.value)


def assert_reported(message: str, ids: dict[str, str]) -> None:
    for phrase, public_id in ids.items():
        assert any(phrase in line and public_id in line for line in message.splitlines()), phrase


def test_rollback_names_everything_that_the_release_would_lose(project: None):
    plain = create(metadata={}, receipts=False)
    deleted = create(channels=["eu"])
    endpoints.delete(deleted)
    changed_back = create(format="django-webhook", channels=["eu"])
    endpoints.update(changed_back, format="envelope", channels=None)
    since_0_2 = {phrase: create(**options) for phrase, options in NEW_IN_0_2.items()}
    since_0_3 = {phrase: create(**options) for phrase, options in NEW_IN_0_3.items()}
    InboundEvent.objects.create(provider="stripe", event_id="evt_waiting", type="a", body=b"{}")

    message = read_refusal("0024")
    assert_reported(message, since_0_3)
    assert set(re.findall(r"whk_\w+", message)) == set(since_0_3.values())

    message = read_refusal("0007")
    assert_reported(message, {**since_0_2, **since_0_3, "Inbound events": "evt_waiting"})
    assert not {plain, deleted, changed_back} & set(re.findall(r"whk_\w+", message))


def test_pin_of_one_type_stops_a_rollback(project: None):
    event_type("order.paid")
    complete = endpoints.pin(create(), "order.paid", 1, only=True)
    endpoints.pin(complete, "order.paid", 1)
    single = endpoints.pin(create(), "order.paid", 1, only=True)
    assert re.findall(r"whk_\w+", read_refusal("0053")) == [single.public_id]


def test_format_that_0_3_lacks_stops_a_rollback(project: None):
    known = create(format="django-webhook")
    new = create(format="django-webhook2")
    message = read_refusal("0038")
    assert_reported(message, {"a format that 0.3.0": new})
    assert known not in message


def test_batching_endpoint_stops_a_rollback(project: None):
    other = create()
    batching = create(batch={"max_events": 10})
    message = read_refusal("0047")
    assert_reported(message, {"`batch`": batching})
    assert other not in message


def test_tenant_with_its_own_rate_stops_a_rollback(project: None):
    Tenant.objects.create(id="acme", rate_per_second=2)
    Tenant.objects.create(id="globex", retention_days=3)
    message = read_refusal("0050")
    assert_reported(message, {"their own rate": "acme"})
    assert "globex" not in message


def test_pubsub_endpoint_stops_a_rollback(project: None, settings: Any):
    other = create(QUEUE)
    pubsub = create(TOPIC_URL, authentication={"login": {"password": make_key_file()}})
    # The setting may already have been changed for the earlier release.
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": ["sqs"]}
    message = read_refusal("0047")
    assert_reported(message, {"Pub/Sub": pubsub})
    assert other not in message


def test_oauth_resource_stops_a_rollback(project: None):
    oauth = {"token_url": URL, "client_id": "shop", "client_secret": "hush"}
    other = create(authentication={"oauth": oauth})
    with_resource = create(authentication={"oauth": {**oauth, "resource": "urn:orders"}})
    message = read_refusal("0047")
    assert_reported(message, {"OAuth `resource`": with_resource})
    assert other not in message


@pytest.mark.parametrize("is_copy", [True, False])
@pytest.mark.parametrize("owner_emails", [f"{__name__}.resolve", None])
def test_isolated_copy_stops_a_rollback_if_it_would_email_owners(
    project: None, settings: Any, is_copy: bool, owner_emails: str | None
):
    if is_copy:
        call_command("webhooks_isolate_copy", confirm=connection.settings_dict["NAME"])
    create(batch={"max_events": 10})  # This keeps the suite's database from being rolled back.
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OWNER_EMAILS": owner_emails}
    assert ("OWNER_EMAILS" in read_refusal("0047")) == bool(is_copy and owner_emails)


class OwnPubSub(Broker):
    kind = "pubsub"
    ports = {"pubsub": 443}


def test_projects_own_pubsub_destination_keeps_its_logins_and_can_be_rolled_back(
    project: None, settings: Any
):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": [f"{__name__}.OwnPubSub"]}
    create(TOPIC_URL, authentication={"login": {"password": "a token"}})
    assert not any(use.ids for use in FINDERS["0048_repair_jobs"](Tables(apps, connection)))


def test_unfinished_broadcast_stops_a_rollback(project: None):
    job_id = broadcast("terms.updated", {}).job_id
    assert job_id in read_refusal("0038")


def test_broadcast_in_an_outbox_stops_a_rollback(project: None):
    values = {"type": BROADCAST_TYPE, "environment": "live", "occurred_at": datetime.now(UTC)}
    OutboxEntry.objects.create(event_id="job_waiting", body=b"{}", **values)
    assert "job_waiting" in read_refusal("0038")


def test_pinned_endpoint_stops_a_rollback_once_its_version_is_old(project: None, settings: Any):
    pinned = create(**SNAPSHOT)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "API_VERSION": "2030-01-01"}
    current = create(**SNAPSHOT)
    message = read_refusal("0024")
    assert_reported(message, {"pinned": pinned})
    assert current not in message


def test_removing_the_app_lists_a_limited_number_of_endpoints(project: None):
    for _ in range(22):
        create()
    message = read_refusal("zero")
    assert message.count("whk_") == 20
    assert "and 2 more" in message
    assert Endpoint.objects.count() == 22


def test_columns_are_checked_again_and_can_be_discarded(sqlite: Database, monkeypatch: pytest.MonkeyPatch):
    """The executor sends no `pre_migrate` signal, so this is like a change during the rollback."""
    sqlite.migrate()
    sqlite.run(insert("webhooks_app_endpoint", 1))
    sqlite.run("""UPDATE webhooks_app_endpoint SET channels = '["eu"]'""")
    with pytest.raises(CommandError, match="`channels`: whk_1"):
        MigrationExecutor(sqlite.connection).migrate([(APP, "0034_latency_and_trace_ids")])
    # The migration has dropped its unused `filter` column and is still recorded as applied.
    with pytest.raises(CommandError, match="`channels`: whk_1"):
        sqlite.migrate("0034")
    monkeypatch.setenv("WEBHOOKS_DISCARD_ON_ROLLBACK", "1")
    sqlite.migrate("0034")
    sqlite.migrate()
    assert sqlite.run("SELECT public_id, channels FROM webhooks_app_endpoint") == [("whk_1", None)]


def test_canceled_events_expire_so_that_0_3_does_not_recover_them(sqlite: Database):
    sqlite.migrate()
    for table in ("webhooks_app_event", "webhooks_app_outboxentry"):
        for number in (1, 2):
            sqlite.run(insert(table, number))
        sqlite.run(f"UPDATE {table} SET cancelled_at = '2026-01-02 00:00:00' WHERE id = 1")
    sqlite.migrate("0044")
    for table in ("webhooks_app_event", "webhooks_app_outboxentry"):
        rows = sqlite.run(f"SELECT date(expires_at) FROM {table} ORDER BY id")
        assert rows == [("2026-01-02",), (None,)]


@pytest.mark.pg
def test_every_exclusive_lock_of_a_rollback_has_a_timeout(postgres: Database):
    postgres.migrate()
    unlimited = []

    def watch(execute: Any, sql: Any, *arguments: Any) -> Any:
        if re.match("ALTER TABLE|DROP TABLE|LOCK|DROP INDEX (?!CONC)", str(sql)) and "STATISTICS" not in sql:
            timeout = postgres.connection.connection.execute("SHOW lock_timeout").fetchone()
            unlimited.extend([sql] if timeout == ("0",) else [])
        return execute(sql, *arguments)

    with postgres.connection.execute_wrapper(watch):
        postgres.migrate("0007")
    assert unlimited == []
    assert len(postgres.schema()) == 16


WAITS = """SELECT 1 FROM pg_stat_activity WHERE query ~ '^(ALTER|LOCK) TABLE' AND datname = current_database()
AND wait_event_type = 'Lock'"""


@pytest.mark.pg
def test_events_are_written_while_a_rollback_waits_for_a_backup(postgres: Database):
    postgres.migrate()
    postgres.migrate("0035")

    def roll_back() -> None:
        try:
            postgres.migrate("0034")
        finally:
            connections[ALIAS].close()

    thread = threading.Thread(target=roll_back, daemon=True)
    with psycopg.connect(postgres.url) as backup:
        backup.execute("SELECT 1 FROM webhooks_app_outboxentry")
        thread.start()
        wait_for(lambda: postgres.run(WAITS))
        with psycopg.connect(postgres.url, autocommit=True) as session:
            session.execute("SET lock_timeout = '10s'")
            session.execute(insert("webhooks_app_outboxentry", 8))
        assert thread.is_alive()
    thread.join(TIMEOUT_SECONDS)
    assert "0035_channels_and_filters" not in postgres.list_applied()


@pytest.mark.pg
def test_min_in_flight_stops_a_rollback_until_it_is_removed(postgres: Database):
    postgres.migrate()
    postgres.run(insert("webhooks_app_endpoint", 1))
    postgres.run(insert("webhooks_app_event", 1))
    postgres.run("UPDATE webhooks_app_endpoint SET min_in_flight = 30")
    postgres.run("UPDATE webhooks_app_event SET body_bytes = 250000")
    applied = postgres.list_applied()
    with pytest.raises(CommandError, match="`min_in_flight`: whk_1"):
        postgres.migrate("0053")
    assert postgres.list_applied() == applied
    postgres.run("UPDATE webhooks_app_endpoint SET min_in_flight = NULL")
    postgres.migrate("0053")
    postgres.migrate()
    assert postgres.run("SELECT body_bytes FROM webhooks_app_event") == [(None,)]
