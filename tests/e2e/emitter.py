"""A web process that emits until it is killed: `python -m tests.e2e.emitter SECONDS [BULK_EVENTS]`.

It prints each event's ID after the commit is confirmed. It also rolls back some transactions and savepoints.
"""

import random
import sys
import time

import django
from django.db import Error, connections, transaction

ALIAS = "e2e"


class RollBackError(Exception):
    """Raised to roll back a transaction."""


def run_transaction(rng: random.Random, bulk_events: int) -> list[str]:
    """Commit a few single events and `bulk_events` more, or roll them all back."""
    from webhooks_app import emit_many

    ids = []
    with transaction.atomic(using=ALIAS):
        if bulk_events:
            items = [{"type": "order.paid", "data": {"n": n}, "tenant": "t"} for n in range(bulk_events)]
            ids += [event.id for event in emit_many(items)]
        for _ in range(rng.randint(1, 3)):
            ids.append(_emit(rng))
        try:
            with transaction.atomic(using=ALIAS):
                ids.append(_emit(rng))
                if rng.random() < 0.3:
                    raise RollBackError
        except RollBackError:
            ids.pop()
        if rng.random() < 0.2:
            raise RollBackError
    return ids


def _emit(rng: random.Random) -> str:
    from webhooks_app import emit

    owner = ("shop", str(rng.randint(1, 5))) if rng.random() < 0.5 else None
    return emit("order.paid", {"n": rng.random()}, tenant="t", owner=owner).id


def main(pause: float, bulk_events: int = 0) -> None:
    """Emit until the process is ended."""
    rng = random.Random()
    while True:
        try:
            print(*run_transaction(rng, bulk_events), flush=True)
        except RollBackError:
            pass
        except Error:
            connections[ALIAS].close()
        time.sleep(pause)


if __name__ == "__main__":
    django.setup()
    main(float(sys.argv[1]), *map(int, sys.argv[2:]))
