"""Generates the row versions that delivered events leave behind while an old snapshot prevents vacuuming."""

from dataclasses import dataclass
from datetime import timedelta

from django.db import connection

from bench import workload

_STATES = "webhooks_app_endpointstate"
_TRAFFIC = """CREATE TEMPORARY TABLE traffic AS SELECT n, endpoint_id, tenant_id,
now() - %(age)s + n * (%(age)s / %(events)s) AS event_time
FROM unnest(%(endpoints)s::bigint[]) WITH ORDINALITY AS v (endpoint_id, n)
JOIN webhooks_app_endpoint ON id = endpoint_id"""
_OUTBOX = """INSERT INTO webhooks_app_outboxentry
(event_id, type, tenant_id, environment, body, occurred_at, recorded_at, failures)
SELECT 'evt_dead' || n, 'order.paid', tenant_id, 'live', repeat('x', 64)::bytea, event_time, event_time, 0
FROM traffic ORDER BY n"""
_DISPATCH = "UPDATE webhooks_app_outboxentry SET dispatched_at = recorded_at WHERE dispatched_at IS NULL"
_DELIVERIES = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts, step,
deferrals, lapses, position, occurred_at, last_error, created_at, due_at, turn)
SELECT endpoint_id, -n, 'pending', 0, 0, 0, 0, 0, 0, event_time, '', event_time, event_time,
CASE WHEN tenant_id IS NULL THEN 0 END
FROM traffic ORDER BY n"""
_DELIVER = """UPDATE webhooks_app_delivery SET state = 'delivered', attempts = 1, due_at = NULL,
finished_at = created_at, first_delivered_at = created_at WHERE event_id < 0"""
# The rows are addressed by `ctid`, because any lookup would visit their earlier versions.
_UPDATE_STATES = f"""DO $$ DECLARE tids tid[]; new_tid tid; event record; BEGIN
FOR event IN SELECT endpoint_id, ctid FROM {_STATES} LOOP tids[event.endpoint_id] := event.ctid; END LOOP;
FOR event IN SELECT * FROM traffic ORDER BY n LOOP
 FOR version IN 1..floor({{updates}} + random()) LOOP
  UPDATE {_STATES} SET last_success_at = event.event_time, progress_at = event.event_time,
  claims = '{{{{}}}}', next_at = CASE WHEN random() < {{heap_only_share}} THEN next_at
  ELSE event.event_time + version * interval '1 microsecond' END
  WHERE ctid = tids[event.endpoint_id] RETURNING ctid INTO new_tid;
  tids[event.endpoint_id] := new_tid;
 END LOOP;
END LOOP;
UPDATE {_STATES} SET next_at = NULL;
END $$"""


@dataclass(frozen=True, slots=True)
class StateUpdates:
    """How a revision of the app updates state rows: how often, and how often without a new index entry."""

    per_event: float
    heap_only_share: float


def add_dead_rows(endpoint_ids: list[int], per_second: int, age: timedelta, updates: StateUpdates) -> None:
    """Leave the dead rows of the realistic workload. A snapshot must be open, and no worker may be running.

    `endpoint_ids` has the endpoint of each of `workload.list_customers()`.
    """
    events = round(per_second * age.total_seconds())
    endpoints = [endpoint_ids[index] for _, index in workload.plan_arrivals(events, per_second)]
    with connection.cursor() as cursor:
        cursor.execute("SET session_replication_role = replica")  # Skip the checks of foreign keys.
        cursor.execute(_TRAFFIC, {"age": age, "events": events, "endpoints": endpoints})
        for statement in (_OUTBOX, _DISPATCH, _DELIVERIES, _DELIVER):
            cursor.execute(statement)
        # Checking the primary key would take as long here as it did for the worker.
        cursor.execute(f"ALTER TABLE {_STATES} DROP CONSTRAINT {_STATES}_pkey")
        cursor.execute("SET enable_seqscan = off")
        cursor.execute(
            _UPDATE_STATES.format(updates=updates.per_event, heap_only_share=updates.heap_only_share)
        )
        cursor.execute(f"ALTER TABLE {_STATES} ADD PRIMARY KEY (endpoint_id)")
        cursor.execute("VACUUM ANALYZE")
    connection.close()
