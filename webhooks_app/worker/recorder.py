"""Track the leases that a worker is sending, and record their results."""

import logging
import math
import time
from collections.abc import Iterator, Sequence

from django.db import InterfaceError, InternalError, OperationalError

from ..db.rejected_writes import describe_error, remember_rejection
from ..db.transactions import close_if_broken, is_lock_timeout
from ..pipeline.record.endpoints import Recorded
from ..pipeline.scheduling.admission import EndpointSnapshot
from ..pipeline.sending.in_flight import InFlight, ResultsNotRecordedError, record_leases
from ..pipeline.work import SendGroup

logger = logging.getLogger("webhooks_app.pipeline")

RETRY_SECONDS = 0.5


class Recorder:
    """The unrecorded leases of a worker. When one is due, all available results share its transaction."""

    def __init__(self, delivery_alias: str) -> None:
        self._delivery_alias = delivery_alias
        self._leases: list[InFlight] = []
        self._recorded_at = -math.inf

    @property
    def is_empty(self) -> bool:
        """Whether all requests have finished and are recorded."""
        return all(in_flight.is_fully_recorded for in_flight in self._leases)

    def add(self, in_flight: InFlight) -> None:
        """Track a lease that is about to be sent."""
        self._leases.append(in_flight)

    def take_finished_groups(self) -> Iterator[tuple[EndpointSnapshot, SendGroup]]:
        """Yield each send group that has finished since the last call, and forget the recorded leases."""
        recorded = {in_flight for in_flight in self._leases if in_flight.is_fully_recorded}
        for in_flight in self._leases:
            while in_flight.finished_groups:
                group = in_flight.finished_groups.popleft()
                yield in_flight.lease.endpoints[group[0].endpoint_id], group
        self._leases = [in_flight for in_flight in self._leases if in_flight not in recorded]

    def get_due_time(self) -> float:
        """Return when to record next, on the monotonic clock."""
        return min(
            (in_flight.get_record_time(self._recorded_at) for in_flight in self._leases), default=math.inf
        )

    def get_busy_time(self) -> float:
        """Return until when the leases keep the process busy, on the monotonic clock."""
        return max((in_flight.get_busy_time() for in_flight in self._leases), default=-math.inf)

    def record_due_results(self) -> list[Recorded]:
        """Record the available results if any are due. After an error, they are kept for a retry."""
        now = time.monotonic()
        if now < self.get_due_time():
            return []
        self._recorded_at = now
        ready = [
            in_flight for in_flight in self._leases if in_flight.has_results and in_flight.retry_at <= now
        ]
        # An earlier success must not reset the endpoint's health after a later failure.
        ready.sort(key=lambda in_flight: in_flight.first_result_at)
        reports = self._record_or_postpone(ready)
        for in_flight in self._leases:
            in_flight.discount_recording(started_at=now)
        return reports

    def _record_or_postpone(self, leases: Sequence[InFlight]) -> list[Recorded]:
        try:
            return self._record(leases)
        except Exception as error:
            if len(leases) > 1 and is_lock_timeout(error):  # The lock may concern only one of the leases.
                return [report for in_flight in leases for report in self._record_or_postpone([in_flight])]
            logger.warning(
                "Could not record delivery results (%s). The worker retries.", describe_error(error)
            )
            remember_rejection(error)
            for in_flight in leases:
                _retry_later(in_flight)
            return [Recorded(in_flight.lease) for in_flight in leases]

    def _record(self, leases: Sequence[InFlight]) -> list[Recorded]:
        try:
            return record_leases(self._delivery_alias, leases)
        except ResultsNotRecordedError:
            raise
        # The database is unavailable or temporarily read-only.
        except (OperationalError, InterfaceError, InternalError) as error:
            close_if_broken(self._delivery_alias, error)
            raise
        except Exception as error:  # One invalid result must not block the others.
            # Log only the type, because the database's message can contain the receiver's response.
            logger.error(
                "Could not record a batch of results (%s). Recording them individually.", type(error).__name__
            )
            for in_flight in leases:
                try:
                    in_flight.record_individually(self._delivery_alias)
                except ResultsNotRecordedError:
                    _retry_later(in_flight)
            return [Recorded(in_flight.lease) for in_flight in leases]


def _retry_later(in_flight: InFlight) -> None:
    now = time.monotonic()
    if in_flight.has_results:
        in_flight.retry_at = now + RETRY_SECONDS
        if in_flight.lease.seconds_left(now) <= 0:
            logger.error(
                "The results of %d deliveries were not recorded before their lease expired. "
                "The deliveries will be sent again.",
                len(in_flight.take_results()),
            )
