"""The transactions that hold a lock which other workers need.

Each function in `TRANSACTIONS` creates work for a new tenant, and returns it as a `Work`.
"""

import json
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from secrets import token_urlsafe
from typing import NamedTuple
from uuid import uuid4

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from tests.e2e.settings import ALIAS
from webhooks_app import broadcast, endpoints
from webhooks_app.actions.deliveries.pull import acknowledge, pull_messages
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.actions.jobs import runner
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.retention import prune_records, prune_rows, statistics
from webhooks_app.actions.retention.erase import erase
from webhooks_app.db import pruning_state
from webhooks_app.db.locks import SWEEP_LOCK
from webhooks_app.db.tenancy import load_retention
from webhooks_app.db.transactions import run_transaction
from webhooks_app.destinations.base import run_steps
from webhooks_app.models import (
    DeferredPoll,
    Delivery,
    Endpoint,
    Event,
    Job,
    OutboxEntry,
    PipelineLock,
    RateBucket,
    TopicSubscription,
    Total,
)
from webhooks_app.ops.alerts import sending
from webhooks_app.ops.outages import track_outage
from webhooks_app.pipeline.fan_out.batch import fan_out_batch, fan_out_operational
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.record.outages import RESPONSE_MARK
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.scheduling.deferred_polls import apply_deferred_polls
from webhooks_app.pipeline.sending import manual
from webhooks_app.pipeline.sending.in_flight import prepare_sending
from webhooks_app.pipeline.sending.send import ConfigCache, post
from webhooks_app.pipeline.statistics.totals import update_totals
from webhooks_app.topics.base import Record
from webhooks_app.topics.store import store_records
from webhooks_app.worker import inline
from webhooks_app.worker.sweep import run_sweep

EVENTS = 15
# The text must stay large when it is compressed.
DATA = {"total": 100, "text": token_urlsafe(19_000)}
FILTER = {"data.total": {"$gte": 100}}


class Work(NamedTuple):
    """A function that runs the transaction, and the rows that remain until it has committed."""

    run: Callable[[], object]
    remaining: QuerySet


def _add_endpoint(site, tenant, **fields):
    site.add_endpoints([tenant], **fields)
    return Endpoint.objects.get(tenant_id=tenant)


def _queue_deliveries(site, tenant):
    site.stage.emit_many(EVENTS, tenant=tenant, data=DATA)
    inline.fan_out()
    return Delivery.objects.filter(endpoint__tenant_id=tenant, state="pending")


def fan_out(site, tenant):
    _add_endpoint(site, tenant, filter=FILTER, ordering="fifo")
    site.stage.emit_many(EVENTS, tenant=tenant, data=DATA)
    return Work(lambda: fan_out_batch(ALIAS, ALIAS), OutboxEntry.objects.filter(dispatched_at=None))


def operational_fan_out(site, tenant):
    _add_endpoint(site, tenant, events=["webhook.disabled"])
    now = timezone.now()
    Event.objects.create(
        public_id=f"evt_{tenant}",
        type="webhook.disabled",
        tenant_id=tenant,
        environment="live",
        occurred_at=now,
        recorded_at=now,
        body=b"{}",
    )
    return Work(lambda: fan_out_operational(ALIAS), Event.objects.filter(fanned_out_at=None))


def _claim(endpoint):
    return claim_deliveries(ALIAS, Capacity(1_000, 1_000), timezone.now(), [endpoint.pk])


def lease(site, tenant):
    endpoint = _add_endpoint(site, tenant)
    first = _queue_deliveries(site, tenant).earliest("pk")
    return Work(lambda: _claim(endpoint), Delivery.objects.filter(pk=first.pk, lease_token=None))


def record(site, tenant):
    """No server listens on the receivers' host, so the results are failures."""
    endpoint = _add_endpoint(site, tenant)
    pending = _queue_deliveries(site, tenant)
    configs = ConfigCache()
    in_flight = prepare_sending(ALIAS, _claim(endpoint), configs)
    for steps in in_flight.iter_send_steps(lambda: False):
        run_steps(steps, post)
    return Work(lambda: in_flight.record(ALIAS), pending.exclude(lease_token=None))


def pull(site, tenant):
    endpoint, _, _ = endpoints.create_pull(["*"], tenant)
    unclaimed = _queue_deliveries(site, tenant).filter(lease_token=None)
    return Work(lambda: pull_messages(site.stage.actor, endpoint, limit=EVENTS), unclaimed)


def acknowledgment(site, tenant):
    endpoint, _, _ = endpoints.create_pull(["*"], tenant)
    pending = _queue_deliveries(site, tenant)
    ids = [message.id for message in pull_messages(site.stage.actor, endpoint, limit=EVENTS)]
    return Work(lambda: acknowledge(site.stage.actor, endpoint, ids), pending)


def sweep(site, tenant):
    PipelineLock.objects.update_or_create(name=SWEEP_LOCK, defaults={"value": 0})
    return Work(lambda: run_sweep(ALIAS), PipelineLock.objects.filter(name=SWEEP_LOCK, value=0))


def deferred_poll(site, tenant):
    DeferredPoll.objects.create(endpoint_id=_add_endpoint(site, tenant).pk, due_at=timezone.now())
    return Work(lambda: apply_deferred_polls(ALIAS), DeferredPoll.objects.all())


def resend_claim(site, tenant):
    _add_endpoint(site, tenant)
    first = _queue_deliveries(site, tenant).earliest("pk")
    claim = partial(manual._claim_delivery, delivery_id=first.pk)
    return Work(lambda: run_transaction(ALIAS, claim), Delivery.objects.filter(pk=first.pk, lease_token=None))


def totals(site, tenant):
    Total.objects.update(count=0)
    return Work(update_totals, Total.objects.filter(name="until", count=0))


def outage_tracking(site, tenant):
    _add_endpoint(site, tenant)
    mark = PipelineLock.objects.filter(name=RESPONSE_MARK)
    mark.update(value=0)
    return Work(track_outage, mark.filter(value=0))


def merging_of_statistics(site, tenant):
    progress = PipelineLock.objects.filter(name=statistics.MERGE_LOCK)
    progress.update(value=0)
    merge = partial(statistics._merge_minute, minute=timezone.now().replace(minute=1))
    return Work(lambda: run_transaction(ALIAS, merge), progress.filter(value=0))


def _run_job(job):
    return Work(
        lambda: runner.run_until_finished(job), Job.objects.filter(pk=job.pk).exclude(state="succeeded")
    )


def job_claim(site, tenant):
    job = erase(site.stage.actor, tenant_id=tenant)
    return Work(lambda: runner._claim_job(job.pk), Job.objects.filter(pk=job.pk, state="queued"))


def recovery_job(site, tenant):
    actor = site.stage.actor
    endpoint = disable(actor, _add_endpoint(site, tenant, filter=FILTER))
    _queue_deliveries(site, tenant)
    return _run_job(recover(actor, enable(actor, endpoint), since=timezone.now() - timedelta(hours=1)))


def broadcast_job(site, tenant):
    Endpoint.objects.update(deleted_at=timezone.now())  # Each run must have the same batch.
    site.add_endpoints([f"{tenant}-{number}" for number in range(EVENTS)], filter=FILTER, channels=[tenant])
    with transaction.atomic(using=ALIAS):
        job_id = broadcast("order.paid", DATA, channels=[tenant]).job_id
    return _run_job(Job.objects.get(public_id=job_id))


def erasure_job(site, tenant):
    _add_endpoint(site, tenant)
    _queue_deliveries(site, tenant)
    return _run_job(erase(site.stage.actor, tenant_id=tenant))


def _prune(step, remaining):
    run = prune_rows.PruneRun(timezone.now() + timedelta(days=400), 1_000, load_retention())
    return Work(lambda: list(step(run)), remaining)


def pruning_of_pending_deliveries(site, tenant):
    Delivery.objects.all().delete()  # Each run must have the same statements.
    _add_endpoint(site, tenant)
    return _prune(prune_rows.prune_deliveries, _queue_deliveries(site, tenant))


def pruning_of_buckets(site, tenant):
    RateBucket.objects.create(key=tenant, tokens=0, updated_at=timezone.now())
    return _prune(prune_records.prune_buckets, RateBucket.objects.all())


def pruning_request(site, tenant):
    name = "prune:pending_since"
    PipelineLock.objects.update_or_create(name=name, defaults={"value": 0})
    return Work(pruning_state.request_run, PipelineLock.objects.filter(name=name, value=0))


def alerts(site, tenant):
    checkpoint = PipelineLock.objects.create(name=f"alerts:{tenant}")
    unchanged = PipelineLock.objects.filter(pk=checkpoint.pk, value=0)
    return Work(lambda: sending._claim_due_alerts(tenant, timezone.now()), unchanged)


def topic_batch(site, tenant):
    now = timezone.now()
    subscription = TopicSubscription.objects.create(
        public_id=f"sub_{tenant}",
        url=f"redis://broker.test/{tenant}",
        event_type="order.paid",
        tenant_id=tenant,
        claim=uuid4(),
        next_at=now,
        created_at=now,
        updated_at=now,
    )
    records = [Record(f"{tenant}-{number}", json.dumps(DATA).encode()) for number in range(EVENTS)]
    return Work(lambda: store_records(subscription, records), TopicSubscription.objects.filter(events=0))


TRANSACTIONS = (
    fan_out,
    operational_fan_out,
    lease,
    record,
    pull,
    acknowledgment,
    sweep,
    deferred_poll,
    resend_claim,
    totals,
    outage_tracking,
    merging_of_statistics,
    job_claim,
    recovery_job,
    broadcast_job,
    erasure_job,
    pruning_of_pending_deliveries,
    pruning_of_buckets,
    pruning_request,
    alerts,
    topic_batch,
)
