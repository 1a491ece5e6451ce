"""Operate the app as a project does, in simulated time."""

import gc
import json
from contextlib import contextmanager
from functools import partial

from django.db import transaction

from tests.combinations.customers import MAX_DEBOUNCE_WAIT, QUIET_PERIOD, RETENTION, RETRY_WAITS
from tests.support.api.client import UncheckedApi
from tests.support.pipeline.receiver import headers_of, reply
from tests.testapp.models import Order
from tests.week import host
from tests.week.clock import WeekClock
from tests.week.customers import OUTBOXES
from tests.week.pool import Pool
from tests.week.receiver import Request
from webhooks_app import connect_model, endpoints
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.destinations import https
from webhooks_app.events import write_waiting_events
from webhooks_app.models import OutboxEntry
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.pipeline import publisher
from webhooks_app.runtime.cache import ExpiringCache
from webhooks_app.worker.jobs import run_jobs

ALERT_ADDRESS = "ops@example.com"
SETTINGS = {
    "ACTOR_RESOLVER": host.SETTINGS["ACTOR_RESOLVER"],
    "OUTBOX_DATABASES": list(OUTBOXES),
    "RETENTION_DAYS": RETENTION.days,
    "ALERT_EMAILS": [ALERT_ADDRESS],
    "OWNER_EMAILS": f"{__name__}.get_owner_emails",
    "STATIC_HOSTS": {"*.customer.com": ["127.0.0.1"]},
    "ALLOW_NETWORKS": ["127.0.0.0/8"],
    "UNPROVEN_RATE_LIMIT": None,
    "PULL_ENDPOINTS": True,
}
POLICY_OVERRIDES = {
    "waits": [wait.seconds for wait in RETRY_WAITS],
    "jitter": 0,
    "retried": [500],
    "auto_disable": False,
}
BATCH = {"max_events": 4, "max_seconds": 0}
DEBOUNCE = {"quiet_seconds": QUIET_PERIOD.seconds, "max_seconds": MAX_DEBOUNCE_WAIT.seconds}


def get_owner_emails(endpoint):
    return [f"{endpoint.external_id}@example.com"]


class Receiver:
    """The customers' servers.

    Attributes:
        outages: The names of the endpoints that respond with 500, or whose consumer is stopped.
        rejected: The endpoint name and the ID of each event that gets the status 400, or that the consumer
            does not acknowledge.
    """

    def __init__(self, clock):
        self.requests = []
        self.outages = set()
        self.rejected = set()
        self._clock = clock

    def post(self, request):
        name = request.url.removeprefix("https://").partition(".")[0]
        body = json.loads(request.body)
        event_ids = (
            [event["id"] for event in body] if isinstance(body, list) else [headers_of(request)["webhook-id"]]
        )
        if len(event_ids) == 1:
            return reply(self.respond(name, event_ids[0]))
        # A rejected batch changes nothing, because its events must be sent again in smaller batches.
        if name in self.outages or any((name, event_id) in self.rejected for event_id in event_ids):
            return reply(400)
        return reply(max(self.respond(name, event_id) for event_id in event_ids))

    def respond(self, name, event_id):
        status = 200
        if name in self.outages:
            status = 500
        elif (name, event_id) in self.rejected:
            status = 400
        self.requests.append(Request(name, event_id, False, status, self._clock.now()))
        return status

    def close(self):
        """Implement the transport interface."""


class Installation:
    """`ids` maps the name of each endpoint to its public ID."""

    is_synchronous = True  # The installation is also the Celery broker. See `publish()`.

    def __init__(self, settings, monkeypatch):
        settings.WEBHOOKS = {**settings.WEBHOOKS, **SETTINGS}
        settings.SESSION_COOKIE_AGE = 365 * 86_400  # A run lasts for weeks.
        self.clock = WeekClock()
        self.clock.install(monkeypatch)
        self.receiver = Receiver(self.clock)
        monkeypatch.setattr(https, "transport", lambda: self.receiver)
        self.pool = Pool(self.clock, self.receiver, monkeypatch)
        self.ids = {}
        self.api = None

    def __enter__(self):
        publisher.install(self)
        key = create_api_key(operator("command", "tests"), scope="platform", permissions=PERMISSIONS)
        self.api = UncheckedApi(key.key)
        # Several rows share an owner, and have no subject.
        connect_model(
            Order,
            events={action: f"order.{action}" for action in ("created", "updated", "deleted")},
            serializer=lambda order: {"id": order.pk},
            tenant="customer.name",
            identity="number",
            owner="customer",
        )
        self.pool.start()
        return self

    def __exit__(self, *_):
        self.pool.stop()
        for instance in gc.get_objects():
            if type(instance) is ExpiringCache:  # Its entries would expire at a simulated time.
                instance.clear()
        publisher.reset()

    def publish(self, task):
        if task == publisher.FAN_OUT:
            self.pool.wake()

    def create_endpoint(self, hook):
        create = endpoints.create_pull if hook.is_pull else partial(endpoints.create, hook.url)
        created = create(
            list(hook.types),
            tenant=hook.tenant or ...,
            platform=not hook.tenant,
            external_id=hook.name,
            policy_overrides=POLICY_OVERRIDES,
            ordering=hook.ordering,
            debounce=DEBOUNCE if hook.debounces else None,
            batch=BATCH if hook.batches else None,
            dead_letter_to=self.ids.get(hook.dead_letter_to),
        )
        self.ids[hook.name] = created.endpoint.public_id

    @contextmanager
    def commit(self, outbox):
        """Open a transaction. The yielded list gets the IDs of the events that it has emitted."""
        entries = OutboxEntry.objects.using(outbox).order_by("pk")
        last = entries.last()
        event_ids = []
        with transaction.atomic(using=outbox):
            yield event_ids
            write_waiting_events(outbox)
            emitted = entries.filter(pk__gt=last.pk if last else 0)
            event_ids += emitted.values_list("event_id", flat=True)
            emitted.update(recorded_at=self.clock.now())  # The database fills this in from its own clock.

    def get(self, path, **query):
        response = self.api.get(path, query)
        assert response.status_code == 200, f"GET {path} returned {response.text}"
        return response.json()

    def list(self, path, **query):
        """Return the rows of all pages."""
        page = self.get(path, limit=100, **query)
        rows = page["data"]
        while page["next_cursor"]:
            page = self.get(path, limit=100, cursor=page["next_cursor"], **query)
            rows += page["data"]
        return rows

    def post(self, path, body=None):
        response = self.api.post(path, body)
        assert response.status_code < 300, f"POST {path} returned {response.text}"
        return response.json()

    def finish_job(self, job_id):
        """Run a job, and return its result."""
        run_jobs()
        job = self.get(f"/jobs/{job_id}")
        assert job["state"] == "succeeded", f"A job did not succeed: {job}"
        return job

    def deliver(self, pulled_names):
        """Run the workers and these consumers until they have nothing more to do. Return the requests."""
        self.receiver.requests.clear()
        self.publish(publisher.FAN_OUT)
        self.pool.run_until_quiet()
        if run_jobs():  # A broadcast in the second outbox has become a job.
            self.pool.run_until_quiet()
        for name in pulled_names:
            self._consume(name)
        send_notifications()
        return list(self.receiver.requests)

    def _consume(self, name):
        while messages := endpoints.pull(self.ids[name]):
            processed_ids = [
                message.id
                for message in messages
                if self.receiver.respond(name, message.headers["webhook-id"]) == 200
            ]
            if processed_ids:
                endpoints.ack(self.ids[name], processed_ids)
