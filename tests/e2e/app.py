"""The Celery app of the workers that the end-to-end tests start: `celery -A tests.e2e.app worker`."""

import faulthandler
import os
import signal

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.e2e.settings")

from celery import Celery, signals
from celery.concurrency.asynpool import AsynPool
from celery.concurrency.prefork import TaskPool

from project import file_broker
from tests.e2e import host_tasks, tuning  # noqa: F401
from tests.e2e.choice import choice

if choice().broker.startswith("filesystem"):
    file_broker.install()

# A test that times out requests a stack dump from the process. Pool processes inherit this handler.
faulthandler.register(signal.SIGUSR2)

app = Celery("e2e")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
app.set_default()

# Celery checks for dead pool processes every 5 seconds, which is too slow for these tests.
AsynPool.timers = property(lambda pool: {pool.maintain_pool: 0.5})
# A pool process starts delivering before the main process is ready, so an injected fault can kill it that
# early. Celery would then exit, and these workers have no supervisor to start them again.
TaskPool.did_start_ok = lambda pool: True


@signals.import_modules.connect
def tune(**_: object) -> None:
    """Shorten timeouts and install fault injection after Django is set up."""
    tuning.apply(choice())
