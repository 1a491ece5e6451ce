"""Disable PostgreSQL's statistics for sensitive columns, because sampled values would survive an erasure."""

import time

from django.db import DatabaseError, migrations, transaction

from ._concurrently import RunDDL, routed_tables

COLUMNS = {
    "webhooks_app_attempt": ["reply_body", "reply_headers", "body_sha256", "signature", "url"],
    "webhooks_app_endpoint": ["url", "headers", "identity_ids"],
    "webhooks_app_endpointsecret": ["sealed"],
    "webhooks_app_event": ["body", "identity_id", "subject", "owner_id"],
    "webhooks_app_idempotencyrecord": ["body", "headers", "fingerprint"],
    "webhooks_app_job": ["params"],
    "webhooks_app_outboxentry": ["body", "identity_id", "subject", "owner_id"],
}
# Changing a column to its current type drops existing samples without rewriting the table. It would also
# reset a custom storage setting, so columns that have one are skipped.
FORGET = """SELECT format('ALTER TABLE %%I ', s.tablename)
|| string_agg(format('ALTER COLUMN %%I TYPE %%s', a.attname, format_type(a.atttypid, a.atttypmod)), ', ')
FROM pg_stats s
JOIN pg_attribute a ON a.attrelid = to_regclass(s.tablename) AND a.attname = s.attname AND a.attstattarget = 0
JOIN pg_type t ON t.oid = a.atttypid AND t.typstorage = a.attstorage AND a.attcompression = ''
WHERE s.schemaname = current_schema() AND s.tablename = ANY(%s) GROUP BY s.tablename"""
# The change needs an exclusive lock and blocks other sessions while it waits, so retry with a short timeout.
BRIEFLY = "SET LOCAL lock_timeout = '100ms'; SET LOCAL statement_timeout = '1s'"
TRIES = 10


def take_no_samples(apps, schema_editor):
    """Disable sampling for each column, and drop existing samples if the table can be locked."""
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    _set(apps, schema_editor, 0)
    if schema_editor.collect_sql:
        return
    with connection.cursor() as cursor:
        cursor.execute(FORGET, [list(COLUMNS)])
        for (statement,) in cursor.fetchall():
            for _ in range(TRIES):
                try:
                    with transaction.atomic(using=connection.alias):
                        cursor.execute(BRIEFLY)
                        cursor.execute(statement)
                    break
                except DatabaseError:
                    time.sleep(0.2)


def take_samples(apps, schema_editor):
    """Restore PostgreSQL's default statistics target."""
    if schema_editor.connection.vendor == "postgresql":
        _set(apps, schema_editor, -1)


def _set(apps, schema_editor, target):
    for table, columns in COLUMNS.items():
        if table not in routed_tables(apps, schema_editor):
            continue
        changes = ", ".join(f'ALTER COLUMN "{column}" SET STATISTICS {target}' for column in columns)
        schema_editor.execute(f"ALTER TABLE {table} {changes}")


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0009_partners_and_digests")]

    operations = [RunDDL(take_no_samples, take_samples, elidable=False)]
