"""Upgrading from 0.1.0 removes the digests of deleted payloads and keeps request fingerprints."""

from typing import Any

import pytest

from tests.migrations.rows import AT, ATTEMPT, VENDORS, insert
from tests.support.databases import Database

RECORD = """INSERT INTO webhooks_app_idempotencyrecord (caller, key, method, path, fingerprint, state,
status, headers, body, started_at, expires_at) VALUES ('c', %s, 'POST', %s, %s, %s, 200, %s, %s, %s, %s)"""


@pytest.fixture(params=VENDORS)
def database(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


def test_upgrade_removes_payload_digests_and_keeps_fingerprints(database: Database):
    database.migrate("0007_test_events")
    for n in (1, 2):
        database.run(insert("webhooks_app_event", n)), database.run(insert("webhooks_app_delivery", n))
        database.run(ATTEMPT, [f"{n:032x}", n, b"\1" * 32, b"", AT])
    database.run("UPDATE webhooks_app_event SET body = %s WHERE id = 2", [b"{}"])
    webhook = b'{"id":"whk_1","headers":[{"name":"Authorization","value":"Bearer x"}]}'
    for key, path, state, headers, body in (
        ("created", "/v1/webhooks", "completed", '{"Location": "/v1/webhooks/whk_1"}', webhook),
        ("paused", "/v1/webhooks/whk_1/pause", "completed", "{}", webhook),
        ("event", "/v1/events", "completed", "{}", b'{"id":"evt_1"}'),
        ("stuck", "/v1/events", "in_progress", "{}", None),
    ):
        database.run(RECORD, [key, path, "ab" * 32, state, headers, body, AT, AT])
    database.migrate()
    attempts = database.run("SELECT body_sha256 IS NULL, signature FROM webhooks_app_attempt ORDER BY id")
    assert [(bool(gone), signature) for gone, signature in attempts] == [(True, ""), (False, "v1,x")]
    rows = database.run(
        "SELECT key, fingerprint, body, headers FROM webhooks_app_idempotencyrecord ORDER BY id"
    )
    assert {row[1] for row in rows} == {"ab" * 32}
    kept = {row[0]: None if row[2] is None else bytes(row[2]) for row in rows}
    assert kept == {"created": None, "paused": None, "event": b'{"id":"evt_1"}', "stuck": None}
    assert all('"Content-Location": "/v1/webhooks/whk_1"' in str(row[3]) for row in rows[:2])
