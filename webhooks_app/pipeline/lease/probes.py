"""Probe endpoints whose circuit breaker is open. If no delivery is due, a ping is sent as the probe.

The state row stores the probe's lease as `probe_token`. Only a result with that token changes the breaker. If
no result is recorded, the token expires with the lease.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime

from ...core.retries.breaker import get_probe_retry_time
from ...core.retries.policies import Policy
from ...db.transactions import Tx
from ...models.delivery import QUEUED_PRIORITIES
from ...runtime.ids import new_id
from ..reporting.operational_events import build_operational_body
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.poll_times import mark_endpoints_due
from ..work import ClaimedDelivery, Payload, SendGroup

PING = "webhook.ping"


def build_ping(endpoint: EndpointSnapshot) -> SendGroup:
    """Return a send group with a ping, which tests whether an idle endpoint has recovered."""
    return (
        ClaimedDelivery(
            id=-endpoint.endpoint_id,
            endpoint_id=endpoint.endpoint_id,
            event_id=-endpoint.endpoint_id,
            attempts=0,
            step=0,
            deferrals=0,
            lapses=0,
            occurred=0.0,
            created=0.0,
            started=0.0,
            expires=None,
            generation=endpoint.state.generation,
            trigger="probe",
            state="",
            is_ping=True,
        ),
    )


def build_ping_payloads(
    deliveries: Iterable[ClaimedDelivery], endpoints: Mapping[int, EndpointSnapshot], at: datetime
) -> dict[int, Payload]:
    """Return a payload for each ping. A ping is signed like an event, but is never fanned out or replayed."""
    return {
        delivery.event_id: _build_payload(endpoints[delivery.endpoint_id], at)
        for delivery in deliveries
        if delivery.is_ping
    }


def _build_payload(endpoint: EndpointSnapshot, at: datetime) -> Payload:
    event_id, data = new_id("evt"), {"webhook_id": endpoint.public_id}
    body = build_operational_body(event_id, PING, data, tenant_id=endpoint.tenant_id, at=at)
    return Payload(event_id, PING, body)


# A failed probe adds an attempt without advancing the retry schedule. The query therefore finds failed probes
# by looking for deliveries with more attempts than their schedule accounts for. It examines only the earliest
# MAX_SCANNED_RETRIES rows, so a failed probe that is due later keeps its due time. The ORDER BY matches the
# index. With another order, PostgreSQL may scan the whole table by primary key.
_FIND_FAILED_PROBES = """
    SELECT id
    FROM (
        SELECT id, attempts, step, deferrals, lease_token
        FROM webhooks_app_delivery
        WHERE endpoint_id = %(endpoint)s
            AND state = 'pending'
            AND priority = %(priority)s
            AND due_at > %(now)s
            AND due_at <= %(until)s
        ORDER BY due_at, id
        LIMIT %(limit)s
    ) AS soon
    WHERE attempts > step + deferrals
        AND lease_token IS NULL
"""
MAX_SCANNED_RETRIES = 1_000


def resume_failed_probes(tx: Tx, policies: Mapping[int, Policy], now: datetime) -> None:
    """Make the deliveries that failed as probes due now, after their endpoints have recovered.

    `policies` maps each endpoint ID to the policy under which it was probed.
    """
    for endpoint_id, policy in policies.items():
        breaker_rule = policy.breaker
        if breaker_rule is not None:
            until = get_probe_retry_time(breaker_rule, now)
            params = {"endpoint": endpoint_id, "now": now, "until": until, "limit": MAX_SCANNED_RETRIES}
            delivery_ids: list[int] = []
            for priority in QUEUED_PRIORITIES:
                tx.execute(_FIND_FAILED_PROBES, {**params, "priority": priority})
                delivery_ids += [delivery_id for (delivery_id,) in tx.fetchall()]
            mark_endpoints_due(tx, [endpoint_id], now)
            tx.execute(
                "UPDATE webhooks_app_delivery SET due_at = %(now)s WHERE id IN %(ids)s",
                {"now": now, "ids": delivery_ids},
            )
