"""Limit the number of concurrent exports across all web processes.

Each running export holds a slot, which is a `RateBucket` row whose `updated_at` the export keeps current. The
row of a crashed process stops counting after `IDLE_TIMEOUT`, and pruning deletes it.
"""

from contextlib import suppress
from datetime import timedelta
from typing import Final
from uuid import uuid4

from django.db import Error

from ... import conf
from ...db.callbacks import savepoint_if_atomic
from ...db.rejected_writes import get_rejection
from ...db.transactions import db_now
from ...exceptions import TooManyRequests
from ...models import RateBucket
from .actor import Actor
from .quotas import get_budget_owner

IDLE_TIMEOUT: Final = timedelta(minutes=2)
_PREFIX: Final = "export:"


class ExportSlot:
    """One of the MAX_CONCURRENT_EXPORTS slots. A tenant or partner can use half of them, rounded up.

    The same limit applies to each caller with platform scope.
    """

    def __init__(self, actor: Actor) -> None:
        self._owner = _PREFIX + (get_budget_owner(actor) or f"{actor.kind}:{actor.id}")
        self._key = f"{self._owner}:{uuid4().hex}"
        self._rows = RateBucket.objects.all()

    def acquire(self) -> None:
        """Acquire or renew the slot. Raise TooManyRequests (`exports`) if no slot is available.

        While the database rejects writes, exports run without a slot, because reads must keep working.
        """
        try:
            with savepoint_if_atomic(self._rows.db):
                self._claim()
        except Error as error:
            if not get_rejection(error):
                raise

    def _claim(self) -> None:
        now, limit = db_now(), conf.current().MAX_CONCURRENT_EXPORTS
        active = self._rows.filter(key__startswith=_PREFIX, updated_at__gt=now - IDLE_TIMEOUT)
        if active.filter(key=self._key).update(updated_at=now):
            return
        # Inserting before counting needs no lock, but two requests for the last slot may both be rejected.
        self._rows.update_or_create(key=self._key, defaults={"tokens": 0, "updated_at": now})
        owners = [key.rpartition(":")[0] for key in active.values_list("key", flat=True)]
        if len(owners) > limit or owners.count(self._owner) > (limit + 1) // 2:
            self.release()
            raise TooManyRequests("too many exports are in progress", limit="exports", retry_after=30)

    def release(self) -> None:
        """Release the slot. If the database is unavailable, the slot expires instead."""
        with suppress(Error), savepoint_if_atomic(self._rows.db):
            self._rows.filter(key=self._key).delete()
