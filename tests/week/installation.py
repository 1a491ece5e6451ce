"""Operate the app as a project does: emit events, manage endpoints, and run the workers and beat."""

import gc
from datetime import timedelta
from functools import partial

from django.db import transaction

from tests.support.api.client import UncheckedApi
from tests.support.deployments import deploy
from tests.support.pipeline.receiver import reply
from tests.week import host
from tests.week.clock import WeekClock
from tests.week.customers import HOOKS, OUTBOXES, PULL_IDLE_PERIOD, TENANTS
from tests.week.pool import Pool
from tests.week.receiver import Bucket, Receiver, Request
from tests.week.schedule import MAINTENANCE_DURATION, Kind, Trouble
from webhooks_app import broadcast, cancel_event, emit, endpoints, tasks
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.core.ids import broadcast_event_id
from webhooks_app.destinations import https, secret_resolver
from webhooks_app.models import OutboxEntry
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.ops import doctor, heartbeat
from webhooks_app.pipeline import publisher
from webhooks_app.runtime.cache import ExpiringCache
from webhooks_app.worker.jobs import run_jobs

SETTINGS = {
    **host.SETTINGS,
    "OUTBOX_DATABASES": list(OUTBOXES),
    "ALERT_EMAILS": ["ops@example.com"],
    "HEARTBEAT_SECRET_URL": "https://monitor.customer.com/ping",
    "DESTINATIONS": ["tests.week.receiver.Bucket"],
    "STATIC_HOSTS": {"*.customer.com": ["127.0.0.1"]},
    "ALLOW_NETWORKS": ["127.0.0.0/8"],
    "UNPROVEN_RATE_LIMIT": None,
    "PULL_ENDPOINTS": True,
    "PULL_IDLE_MINUTES": PULL_IDLE_PERIOD // timedelta(minutes=1),
}
# The doctor's checks of the settings, the machine and its servers are slow, and never change.
SKIPPED_CHECKS = ("databases", "broker", "transport", "DNS", "SSRF protection")
PRUNE_INTERVAL = timedelta(hours=1)
# Workers start a run that beat has missed after this time.


class Installation:
    """`ids` maps the name of each endpoint to its public ID."""

    is_synchronous = True  # The installation is also the Celery broker. See `publish()`.

    def __init__(self, settings, monkeypatch):
        settings.WEBHOOKS = {**settings.WEBHOOKS, **SETTINGS}
        self.troubles = host.troubles
        self.unrenderable_ids = host.unrenderable_ids
        self.clock = WeekClock()
        self.clock.install(monkeypatch)
        self.receiver = Receiver(self.clock, self.troubles)
        monkeypatch.setattr(https, "transport", lambda: self.receiver)
        monkeypatch.setattr(Bucket, "receiver", self.receiver)
        monkeypatch.setattr(heartbeat, "call_operator_url", self._receive_heartbeat)
        # Whether each run of the notifications since the last reading sent a heartbeat.
        self.heartbeats = []
        checks = tuple(check for check in doctor.CHECKS if check[0] not in SKIPPED_CHECKS)
        monkeypatch.setattr(doctor, "CHECKS", checks)
        monkeypatch.setattr(doctor.environment, "check_settings", tuple)
        self.pool = Pool(self.clock, self.receiver, monkeypatch)
        self.ids = {}
        self.api = None
        self.polled_at = self.clock.now()
        self.pruned_at = self.clock.now() - PRUNE_INTERVAL

    def __enter__(self):
        publisher.install(self)
        key = create_api_key(operator("command", "tests"), scope="platform", permissions=PERMISSIONS)
        self.api = UncheckedApi(key.key)
        for hook in HOOKS.values():
            self.ids[hook.name] = self._create_endpoint(hook)
        return self

    def __exit__(self, *_):
        self.pool.stop()
        self.troubles.clear()
        self.unrenderable_ids.clear()
        secret_resolver.cache.clear()
        for instance in gc.get_objects():
            if type(instance) is ExpiringCache:  # Its entries would expire at a simulated time.
                instance.clear()
        publisher.reset()

    def _receive_heartbeat(self, url, **_):
        self.heartbeats[-1] = True
        return reply(200)

    def _create_endpoint(self, hook):
        options = {"dead_letter_to": self.ids[hook.dead_letter_to]} if hook.dead_letter_to else {}
        create = endpoints.create_pull if hook.is_pull else partial(endpoints.create, hook.url)
        created = create(
            ["order.*"] if hook.is_subscribed else [],
            tenant=hook.tenant,
            external_id=hook.name,
            policy=hook.policy,
            policy_overrides=hook.overrides,
            ordering=hook.ordering,
            **options,
            **hook.options,
        )
        return created.endpoint.public_id

    @property
    def has_workers(self):
        return Trouble(Kind.STOPPED_WORKERS) not in self.troubles

    @property
    def has_beat(self):
        """Whether beat's tasks reach a worker."""
        obstacles = {Trouble(Kind.MISSING_BEAT), Trouble(Kind.LOST_MESSAGES)}
        return self.has_workers and not obstacles & self.troubles

    def publish(self, task):
        if task == publisher.FAN_OUT and Trouble(Kind.LOST_MESSAGES) not in self.troubles:
            self.pool.wake()

    def set_troubles(self, troubles):
        for kind, target in sorted(troubles ^ self.troubles):
            if kind is Kind.PAUSE:
                action = endpoints.pause if (kind, target) in troubles else endpoints.resume
                action(self.ids[target])
        self.troubles.clear()
        self.troubles.update(troubles)
        if not self.has_workers or Trouble(Kind.DEPLOYMENTS) in troubles:
            self.pool.stop()
        if self.has_workers:
            self.pool.start()

    def emit(self, tenant, outbox, subject, deliver_at=None):
        """Commit an event, and return its ID."""
        with transaction.atomic(using=outbox):
            event_id = emit(
                "order.paid",
                {"total": 1},
                tenant=tenant,
                subject=subject,
                deliver_at=deliver_at,
                using=outbox,
            ).id
            # The database fills in these columns from its own clock.
            now = self.clock.now()
            OutboxEntry.objects.using(outbox).filter(event_id=event_id).update(
                recorded_at=now, occurred_at=now
            )
        return event_id

    def cancel(self, event):
        assert cancel_event(event.id, tenant=event.tenant, using=event.outbox)

    def broadcast(self, event_id):
        """Commit a broadcast twice, as a client that retries would. Return each tenant's event ID."""
        for _ in range(2):
            with transaction.atomic():
                job_id = broadcast("order.terms_changed", {"total": 1}, event_id=event_id).job_id
        return {tenant: broadcast_event_id(job_id, tenant) for tenant in TENANTS}

    def enable(self, name):
        endpoints.update(self.ids[name], enabled=True)

    def recover(self, name):
        endpoints.recover(self.ids[name], self.clock.start)

    def dismiss(self, name):
        assert self.api.post(f"/webhooks/{self.ids[name]}/dismiss").status_code < 300

    def deliver(self):
        """Run the jobs and the delivery loops until they have nothing more to do."""
        if self.has_beat:
            self.publish(publisher.FAN_OUT)
        run_jobs()
        self.pool.run_until_quiet()
        for hook in HOOKS.values():
            if hook.is_pull and (Kind.STOPPED_CONSUMER, hook.name) not in self.troubles:
                self._consume(hook.name)

    def _consume(self, name):
        self.polled_at = self.clock.now()
        while messages := endpoints.pull(self.ids[name]):
            for message in messages:
                request = Request(name, message.headers["webhook-id"], False, 200, self.clock.now())
                self.receiver.requests.append(request)
            endpoints.ack(self.ids[name], [message.id for message in messages])

    def run_periodic_work(self):
        """Prune if beat schedules it, and send the notifications, for which workers have their own timer."""
        age = self.clock.now() - self.pruned_at
        if self.has_beat and age >= PRUNE_INTERVAL:
            self.pruned_at = self.clock.now()
            if Trouble(Kind.DEPLOYMENTS) in self.troubles:
                deploy()
            else:
                tasks.prune()
        self._notify()

    def maintain_database(self):
        """Block the workers. When the lock ends, the notifications run before the delivery loops do."""
        self.clock.ahead += MAINTENANCE_DURATION
        self._notify()

    def _notify(self):
        self.heartbeats.append(False)
        send_notifications()
