"""The migrations that drop unused columns, and that delete or convert stored data."""

from datetime import timedelta
from importlib import import_module
from typing import Any

import pytest
from django.utils import timezone

from tests.migrations.rows import VENDORS
from tests.support.databases import ALIAS, APP, Database
from webhooks_app.models import (
    ApiKey,
    AuditEntry,
    IdempotencyRecord,
    PipelineLock,
    RefusedRecord,
    TopicSubscription,
)

UNUSED_COLUMNS = {"starved", "woken_until"}


@pytest.fixture(params=VENDORS)
def database(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


def list_unused_columns(database: Database) -> set[str]:
    columns, _ = database.schema()[f"{APP}_endpointstate"]
    return {name for name, *_ in columns} & UNUSED_COLUMNS


@pytest.mark.parametrize("missing", [[], ["starved"], ["starved", "woken_until"]], ids=len)
def test_unused_columns_are_dropped_if_they_exist(database: Database, missing: list[str]):
    database.migrate("0057")
    for column in missing:
        database.run(f"ALTER TABLE {APP}_endpointstate DROP COLUMN {column}")
    database.migrate("0058")
    assert list_unused_columns(database) == set()
    database.migrate("0057")
    assert list_unused_columns(database) == UNUSED_COLUMNS


def store_responses(paths: list[str]) -> None:
    now = timezone.now()
    IdempotencyRecord.objects.using(ALIAS).bulk_create(
        IdempotencyRecord(key=str(number), path=path, body=b"{}", started_at=now, expires_at=now)
        for number, path in enumerate(paths)
    )


def test_stored_previews_are_deleted(database: Database):
    """A preview quotes payloads, and an erasure does not look for it."""
    batch_size = import_module(f"{APP}.migrations.0059_delete_stored_previews").BATCH_SIZE
    others = ["/v1/events", "/preview-filter/v1/events"]
    database.migrate("0058")
    store_responses([*others, *["/o/acme/api/v1/webhooks/whk_1/preview-filter"] * (batch_size + 1)])
    database.migrate()
    assert database.run(f"SELECT path FROM {APP}_idempotencyrecord ORDER BY id") == [
        (path,) for path in others
    ]
    assert "webhooks_idempotency_preview" not in str(database.schema())


def test_previews_are_found_without_a_scan(database: Database):
    database.migrate("0058")
    store_responses(["/v1/webhooks/whk_1/preview-filter", *["/v1/events"] * 2_000])
    database.run(f"ANALYZE {APP}_idempotencyrecord")
    plans = []

    def explain(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        if sql.startswith(("SELECT", "DELETE")) and f'FROM "{APP}_idempotencyrecord"' in sql:
            execute(f"{database.connection.ops.explain_query_prefix()} {sql}", params, many, context)
            plans.append(str(context["cursor"].fetchall()))
        return execute(sql, params, many, context)

    with database.connection.execute_wrapper(explain):
        database.migrate("0059")
    search, deletion = plans
    assert "webhooks_idempotency_preview" in search
    assert "_pkey" in deletion or "PRIMARY KEY" in deletion


def test_creators_of_active_links_are_copied_from_the_audit_log(database: Database):
    now = timezone.now()
    later = now + timedelta(minutes=30)
    rows = {
        "ptl_key": (later, ("key", "key_1", {})),
        "ptl_personal": (later, ("user", "7", {"personal": True})),
        "ptl_shared": (later, ("user", "7", {})),
        "ptl_without_entry": (later, None),
        "ptl_expired": (now - timedelta(hours=1), ("staff", "1", {})),
        "key_1": (None, None),
    }
    database.migrate()
    for public_id, (expires_at, entry) in rows.items():
        ApiKey.objects.using(ALIAS).create(
            public_id=public_id, sha256=public_id, scope="platform", created_at=now, expires_at=expires_at
        )
        if entry:
            AuditEntry.objects.using(ALIAS).create(
                public_id=public_id,
                action="portal_link.created",
                target_type="api_key",
                target_id=public_id,
                created_at=now,
                **dict(zip(("actor_kind", "actor_id", "details"), entry, strict=True)),
            )
    database.migrate("0059")
    database.migrate()
    keys = ApiKey.objects.using(ALIAS).order_by("pk")
    assert list(keys.values_list("creator_kind", "creator_id", "is_personal")) == [
        ("key", "key_1", False),
        ("user", "7", True),
        ("user", "7", False),
        *[(None, None, False)] * 3,
    ]


def test_rejected_records_get_codes_and_stalls_move_to_their_subscriptions(database: Database):
    now = timezone.now().replace(microsecond=0)
    codes = {
        "type: is missing: the record is not a CloudEvent, and the subscription has no event_type": (
            "no_event_type"
        ),
        "tenant: is missing; it is required to identify the tenant": "no_tenant",
        "offsets 1 to 2 were deleted before they were read": "deleted_unread",
        "is too large": None,
    }
    database.migrate()
    subscription = TopicSubscription.objects.using(ALIAS).create(
        public_id="sub_1", next_at=now, created_at=now, updated_at=now
    )
    records = RefusedRecord.objects.using(ALIAS)
    for reason in codes:
        records.create(
            subscription_id=subscription.pk, record_id=reason, reason=reason, size=0, refused_at=now
        )
    locks = PipelineLock.objects.using(ALIAS)
    locks.create(name="unread:sub_1", value=int(now.timestamp()))
    database.migrate("0061")
    database.migrate()
    assert dict(records.filter(envelope=None).values_list("reason", "code")) == codes
    assert TopicSubscription.objects.using(ALIAS).get().unread_since == now
    assert not locks.filter(name__startswith="unread:").exists()
