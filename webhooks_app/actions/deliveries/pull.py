"""Pull and acknowledge the deliveries of a pull endpoint, and queue its test events."""

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Final

from django.db import connections, transaction

from ... import conf
from ...core.ids import parse_delivery_id
from ...core.pull import DEFAULT_LIMIT, MAX_LIMIT
from ...db.batching import enable_prepared_statements
from ...db.tenancy import load_partner_id
from ...db.transactions import open_cursor, run_transaction
from ...exceptions import ActionError, Conflict, InvalidRequest
from ...models import Endpoint, Event
from ...models.delivery import RETRY
from ...pipeline import publisher
from ...pipeline.deliveries import requeue
from ...pipeline.pull.claim import claim_oldest
from ...pipeline.pull.offer import PulledMessage, build_messages
from ...pipeline.pull.record import record_acknowledgments
from ...pipeline.record.endpoints import Recorded
from ...pipeline.reporting import announce
from ...pipeline.scheduling.admission import EndpointSnapshot
from ...pipeline.work import Lease
from ..access.actor import Actor
from ..access.audit import lock_state
from ..access.visible import not_found
from ..endpoints.pull import require_consumer

# A pull continues past this many batches that it cannot offer, such as those of an unavailable outbox.
MAX_CLAIMS: Final = 10


def pull_messages(actor: Actor, endpoint: Endpoint, *, limit: int = DEFAULT_LIMIT) -> list[PulledMessage]:
    """Lease the endpoint's oldest due deliveries for PULL_ACK_SECONDS. Call this outside a transaction.

    A paused endpoint returns no messages.

    Raises:
        Conflict: The code is `not_pull_endpoint`, `webhook_disabled` or `tenant_suspended`.
        InvalidRequest: The limit is invalid.
        PermissionDenied: The actor may not read the endpoint's events.
        ActionError: The TENANCY class failed (`unavailable`).
    """
    require_consumer(actor, endpoint)
    if isinstance(limit, bool) or not isinstance(limit, int) or not 1 <= limit <= MAX_LIMIT:
        raise InvalidRequest([("limit", f"must be a whole number from 1 to {MAX_LIMIT}")])
    alias = conf.current().DATABASE
    enable_prepared_statements(connections[alias])
    for _ in range(MAX_CLAIMS):
        lease = _claim_deliveries(alias, endpoint, limit)
        messages = build_messages(alias, lease)
        if messages or not lease.groups:
            break
    return messages


def _claim_deliveries(alias: str, endpoint: Endpoint, limit: int) -> Lease:
    pull = run_transaction(
        alias, lambda tx: claim_oldest(tx, endpoint.pk, limit), durable=False, batched=True
    )
    announce.report_lease(pull.lease)
    _report(pull.timeouts)
    if pull.lease.failed or pull.lease.changes:
        publisher.wake_on_commit(alias)
    _check_available(pull.endpoint)
    return pull.lease


def _check_available(endpoint: EndpointSnapshot | None) -> None:
    if endpoint is None or endpoint.deleted:
        raise not_found("webhook_not_found")
    if not endpoint.enabled or endpoint.partner_changed:
        raise Conflict(
            "the endpoint is disabled", code="webhook_disabled", fix="Enable it, then recover missed events."
        )
    if endpoint.lookup_failed:
        raise ActionError("the endpoint's account cannot be looked up at the moment", code="unavailable")
    if endpoint.suspended:
        raise Conflict("the endpoint's account is suspended", code="tenant_suspended")


def acknowledge(actor: Actor, endpoint: Endpoint, ids: Collection[str]) -> list[str]:
    """Mark pulled deliveries as delivered, and return the IDs of those that this call changed.

    An ID is ignored if its delivery has finished, has not been pulled or belongs to another endpoint.

    Raises:
        Conflict: The endpoint has a URL (`not_pull_endpoint`).
        InvalidRequest: A value is not a delivery ID, or there are too many.
        PermissionDenied: The actor may not read the endpoint's events.
    """
    require_consumer(actor, endpoint)
    keys = _parse_ids(ids)
    alias = conf.current().DATABASE
    enable_prepared_statements(connections[alias])
    acknowledged_ids, reports = run_transaction(
        alias, lambda tx: record_acknowledgments(tx, endpoint.pk, keys), batched=True
    )
    _report(reports)
    return acknowledged_ids


def _parse_ids(ids: object) -> dict[str, int]:
    if not isinstance(ids, list | tuple) or len(ids) > MAX_LIMIT:
        raise InvalidRequest([("ids", f"must be a list of at most {MAX_LIMIT} delivery IDs")])
    keys = {}
    for index, public_id in enumerate(ids):
        key = parse_delivery_id(public_id) if isinstance(public_id, str) else None
        if key is None:
            message = "must be the `id` of a pulled message, which starts with dlv_"
            raise InvalidRequest([(f"ids/{index}", message)])
        keys[public_id] = key
    return keys


def _report(reports: Sequence[Recorded]) -> None:
    for recorded in reports:
        announce.report_recorded(recorded, recorded.lease.claimed_at)
    if any(recorded.has_operational_events for recorded in reports):
        publisher.wake_on_commit(conf.current().DATABASE)


def queue_test_event(
    endpoint: Endpoint, event_id: str, event_type: str, body: bytes, *, now: datetime
) -> None:
    """Store a test event with a delivery to this endpoint only."""
    alias = conf.current().DATABASE
    tenant_id = endpoint.tenant_id
    partner_id = endpoint.partner_id if tenant_id is None else load_partner_id(alias, tenant_id)
    with transaction.atomic(using=alias), open_cursor(alias) as tx:
        lock_state(alias, endpoint.pk)
        event = Event.objects.create(
            public_id=event_id,
            type=event_type,
            tenant_id=tenant_id,
            partner_id=partner_id,
            environment=endpoint.environment,
            occurred_at=now,
            recorded_at=now,
            fanned_out_at=now,
            body=body,
        )
        items = [requeue.QueueItem(event.pk, None, None, now, None)]
        requeue.queue(tx, endpoint.pk, items, priority=RETRY, now=now)
