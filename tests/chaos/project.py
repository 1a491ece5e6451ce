"""A project with a worker and steady traffic, whose outbox can be a database of its own."""

import contextlib
import json
import threading
from collections.abc import Iterator, Mapping
from typing import Any

from django.db import Error, connections, transaction

from tests.chaos.settings import OUTBOX
from tests.e2e.listening import DefaultRunCommand
from tests.e2e.processes import Process, Worker
from tests.e2e.settings import ALIAS, database
from tests.e2e.stage import SHORT_LEASE, Stage
from tests.support.net.receiver import Post
from webhooks_app import broadcast, emit
from webhooks_app.models import InboundEvent, Job, OutboxEntry

TWO_DATABASES = {"OUTBOX_DATABASES": [ALIAS, OUTBOX]}
TRAFFIC_INTERVAL_SECONDS = 0.05
MINUTE = 60.0


class Project:
    """The pytest process is the web process. Each event names its tenant, whose endpoint has that path."""

    def __init__(self, stage: Stage, outbox_url: str = "") -> None:
        self.stage = stage
        self._outbox_url = outbox_url
        self._outbox = OUTBOX if outbox_url else ALIAS

    def start_worker(self, kind: str, environment: Mapping[str, str] = {}) -> Process:
        """Start a Celery worker with two pool processes, or `webhooks_run`."""
        variables = {"DJANGO_SETTINGS_MODULE": "tests.chaos.settings", "OUTBOX_URL": self._outbox_url}
        worker_class = Worker if kind == "celery" else DefaultRunCommand
        worker = worker_class(self.stage.folder, self.stage.choice, environment={**variables, **environment})
        self.stage.keep(worker)
        self.stage.workers.append(worker)
        return worker.start()

    def add_tenant(self, tenant: str) -> int:
        """Register the tenant's endpoint, deliver some events to it, and return its primary key."""
        endpoint = self.stage.endpoint(tenant, tenant=tenant, policy_overrides=SHORT_LEASE)
        self.deliver(tenant)
        return endpoint.pk

    def emit(self, tenant: str) -> str:
        """Emit an event as a request does, which closes its connection at the end."""
        with contextlib.closing(connections[self._outbox]), transaction.atomic(using=self._outbox):
            return emit("order.paid", {"tenant": tenant}, tenant=tenant, using=self._outbox).id

    def deliver(self, tenant: str) -> None:
        """Emit events one at a time, so that each process of a pool is likely to send some."""
        for _ in range(5):
            self._wait_for({self.emit(tenant)})

    @contextlib.contextmanager
    def steady_traffic(self, tenant: str) -> Iterator[None]:
        """Emit events during the block, whenever the database accepts them."""
        stopping = threading.Event()

        def run() -> None:
            while not stopping.wait(TRAFFIC_INTERVAL_SECONDS):
                with contextlib.suppress(Error):
                    self.emit(tenant)
                connections.close_all()

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()

    def finish_background_work(self, name: str) -> None:
        """Create a job and an inbound event, and wait until both have finished."""
        with transaction.atomic(using=ALIAS):
            broadcast("terms.changed", {}, using=ALIAS)
        InboundEvent.objects.create(provider="github", event_id=name, type="ping", body=b"{}")
        jobs = Job.objects.exclude(state="succeeded")
        inbound_events = InboundEvent.objects.filter(state="pending")
        self.stage.until(lambda: not jobs.exists(), "the job finishes", seconds=MINUTE, every=0.2)
        self.stage.until(lambda: not inbound_events.exists(), "the inbound event finishes", every=0.2)

    def check_receiver_log(self) -> None:
        """Check that every stored event has arrived, and that none has arrived at another tenant."""
        orders = OutboxEntry.objects.using(self._outbox).filter(type="order.paid")
        self._wait_for(set(orders.values_list("event_id", flat=True)))
        for post in self._list_posts():
            tenant = json.loads(post.body)["data"].get("tenant")
            assert tenant in (post.path[1:], None), f"An event of {tenant} arrived at {post.path}."

    def _wait_for(self, event_ids: set[str]) -> None:
        def have_arrived() -> bool:
            return event_ids <= {post.event_id for post in self._list_posts()}

        self.stage.until(have_arrived, "the events arrive", seconds=MINUTE)

    def _list_posts(self) -> list[Post]:
        return list(self.stage.receiver.posts)


@contextlib.contextmanager
def outbox_at(url: str) -> Iterator[None]:
    """Add the outbox's alias to this process."""
    settings: dict[str, Any] = connections.settings
    settings[OUTBOX] = connections.configure_settings({"default": database(url)})["default"]
    try:
        yield
    finally:
        connections[OUTBOX].close()
        del connections[OUTBOX]
        del settings[OUTBOX]
