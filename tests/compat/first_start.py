"""Start a worker on an upgraded database, and run the doctor before beat has requested any pruning."""

import io
import time
from contextlib import suppress
from datetime import timedelta

import django
from django.core.management import CommandError, call_command
from django.utils import timezone

# The worker gets this long to catch up with the work that waited during the upgrade.
TIMEOUT_SECONDS = 60


def keep_event_for_a_late_delivery() -> None:
    """Leave the row that pruning in every release keeps of an event that was recovered after two weeks."""
    from webhooks_app.models import Delivery, Event

    long_ago = timezone.now() - timedelta(days=42)
    delivery = Delivery.objects.filter(state="delivered").earliest("event_id")
    Event.objects.filter(pk=delivery.event_id).update(
        occurred_at=long_ago, recorded_at=long_ago, body=None, outbox_alias=None, outbox_id=None
    )


def run_doctor() -> list[str]:
    """Return the doctor's failures, and its other complaints about deliveries and pruning."""
    output = io.StringIO()
    with suppress(CommandError):
        call_command("webhooks_doctor", stdout=output)
    lines = [" ".join(line.split()) for line in output.getvalue().splitlines()]
    assert any(line.lower().startswith("ok master keys") for line in lines), lines
    return [line for line in lines if line.lower().startswith(("fail", "warn deliveries", "warn pruning"))]


def main() -> None:
    from webhooks_app.pipeline import publisher
    from webhooks_app.worker import services
    from webhooks_app.worker.pool import create_private_state
    from webhooks_app.worker.standalone import LocalQueue
    from webhooks_app.worker.supervisor import Supervisor

    keep_event_for_a_late_delivery()
    # `webhooks_run` would prune immediately, unlike a Celery worker.
    publisher.install(LocalQueue())
    supervisor = Supervisor(
        services=[
            *services.list_delivery_services(is_enabled=True, poll_seconds=0.1),
            *services.list_job_services(is_enabled=True, interval=0.1),
        ],
        pool=create_private_state(),
    )
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while (complaints := run_doctor()) and time.monotonic() < deadline:
        time.sleep(0.5)
    supervisor.drain()
    print("\n".join(complaints), end="")


if __name__ == "__main__":
    django.setup()
    main()
