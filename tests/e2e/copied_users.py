"""The connected model of `test_backfill.py`, and a process that changes it: `python -m … SEED`.

A user's last name stands for its tenant, and its first name for its data.
"""

import random
import sys
import time

import django
from django.db import transaction

from tests.e2e.settings import ALIAS

# The test sets this, which also makes a worker import the module.
ROW_COUNT = 20_000


def select_users():
    from django.contrib.auth.models import User

    return User.objects.using(ALIAS)


def connect():
    from webhooks_app import connect_model

    connect_model(
        select_users().model,
        events={action: f"comment.{action}" for action in ("created", "updated", "deleted")},
        serializer=lambda user: {"id": user.pk, "text": user.first_name},
        tenant="last_name",
        owner=lambda user: user,
        backfill=lambda tenant_id: select_users().filter(last_name=tenant_id),
    )


def write(rng):
    """Change a row that the job is likely to be reading, in a transaction that stays open for a moment."""
    from webhooks_app import emit
    from webhooks_app.models import Job

    job = Job.objects.filter(finished_at=None).first()
    pk = job.done + job.skipped + rng.randrange(600) if job else rng.randrange(ROW_COUNT)
    rows = select_users().filter(pk=pk)
    with transaction.atomic(using=ALIAS):
        match rng.randrange(5):
            case 0:
                rows.delete()
            case 1:
                rows.update(last_name="other")
            case 2:
                select_users().filter(pk=ROW_COUNT + 1 + rng.randrange(500)).update(last_name="t")
            case _:
                rows.update(first_name=str(rng.random()))
        emit("unrelated", {}, tenant="nobody")  # The row's event gets its time now.
        time.sleep(rng.random() * 0.05)


if __name__ == "__main__":
    django.setup()
    connect()
    print("Writing", flush=True)
    generator = random.Random(sys.argv[1])
    while True:
        write(generator)
elif "pytest" not in sys.modules:
    connect()
