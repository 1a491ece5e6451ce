"""Probes of open breakers: whose outcome counts, and the ping that is sent when nothing is due.

A probe's lease is written into the state row: only the outcome that holds `probe_token` moves the breaker,
and one that never reports lapses with its claim.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime

from ...core.breaker import due_again
from ...core.policies import Policy
from ...db.transactions import Tx
from ...ids import new_id
from ...models import Delivery
from ..admission import Gate
from ..operational_events import own_body
from ..scheduling import ring
from ..work import ClaimedDelivery, Payload, Unit

PING = "webhook.ping"


def ping(gate: Gate) -> Unit:
    """Return the delivery that asks an endpoint with nothing due whether it is well again."""
    return (
        ClaimedDelivery(
            id=-gate.endpoint_id,
            endpoint_id=gate.endpoint_id,
            event_id=-gate.endpoint_id,
            attempts=0,
            step=0,
            deferrals=0,
            lapses=0,
            occurred=0.0,
            created=0.0,
            started=0.0,
            expires=None,
            generation=gate.state.generation,
            trigger="probe",
            state="",
        ),
    )


def ping_payloads(
    deliveries: Iterable[ClaimedDelivery], gates: Mapping[int, Gate], at: datetime
) -> dict[int, Payload]:
    """Return what the pings among them send: a signed event that is never fanned out nor replayed."""
    return {
        delivery.event_id: _payload(gates[delivery.endpoint_id], at)
        for delivery in deliveries
        if delivery.is_ping
    }


def _payload(gate: Gate, at: datetime) -> Payload:
    event_id, data = new_id("evt"), {"webhook_id": gate.public_id}
    body = own_body(event_id, PING, data, tenant_id=gate.tenant_id, at=at)
    return Payload(event_id, PING, body)


# In the order of the index that finds them: for another one PostgreSQL may walk the whole table by key. Among
# ordinary retries only a few are looked at; what stands back behind them comes at its own time.
_STANDING_BACK = """SELECT id FROM (
SELECT id, attempts, step, deferrals, lease_token FROM webhooks_app_delivery
WHERE endpoint_id = %s AND state = 'pending' AND priority = %s AND due_at > %s AND due_at <= %s
ORDER BY due_at, id LIMIT %s) AS soon WHERE attempts > step + deferrals AND lease_token IS NULL"""
AT_ONCE = 1_000


def bring_back(tx: Tx, policies: Mapping[int, Policy], now: datetime) -> None:
    """Let deliveries come due that failed as probes and stand back: their endpoints get everything again.

    `policies` are those under which they were probed, by endpoint.
    """
    for endpoint_id, policy in policies.items():
        rule = policy.breaker
        if rule is not None:
            moments = tx.dialect.time(now), tx.dialect.time(due_again(rule, now))
            found: list[int] = []
            for priority in Delivery.Priority.values:
                tx.execute(_STANDING_BACK, [endpoint_id, priority, *moments, AT_ONCE])
                found += [row[0] for row in tx.rows()]
            condition, values = tx.dialect.among("id", found)
            ring(tx, [endpoint_id], now)
            tx.execute(
                f"UPDATE webhooks_app_delivery SET due_at = %s WHERE {condition}", [moments[0], *values]
            )
