"""Reading one topic for as long as its claim is ours: read, write, acknowledge, and again.

What was read is acknowledged only once it is written. After a crash in between it is read again, and
recognised.
"""

import logging
from collections.abc import Callable
from contextlib import closing
from time import monotonic
from typing import TypeVar

from django.db import DatabaseError, InterfaceError

from ..core.faults import Fault
from ..core.sealing import SealingError
from ..core.ssrf import Refused
from ..db.transactions import close_if_broken
from ..destinations.batches import what_failed
from ..destinations.broker import Place
from ..models import OutboxEntry, TopicSubscription
from ..net.sockets import Budget
from ..net.streams import budget_for
from .base import IN_USE, Beginning, Reader, Record, Source, TopicError
from .claims import CLAIM, ClaimLostError, keep, release
from .kinds import place_of, source_of
from .store import store

logger = logging.getLogger("webhooks_app.topics")

# Seconds. For everything that is asked of a broker at once; and between two looks at what waits there.
STEP = 4.0
EVERY = CLAIM.total_seconds() / 4
# While more than so many events wait for fan-out, no more are read: they are safer where they are.
MOST_WAITING = 20_000
INTERNAL_ERROR = "internal_error"

T = TypeVar("T")


def read_topic(
    alias: str,
    subscription: TopicSubscription,
    *,
    stopping: Callable[[], bool],
    rest: Callable[[float], object],
    is_over: Callable[[], bool] = lambda: False,
) -> None:
    """Read a claimed subscription until `stopping`, or until something fails; then others may have it.

    Args:
        is_over: whether another topic is to have the place now; not asked while records wait to be written.
        rest: called with the seconds to wait when no more is to be read for now.
    """
    error = ""
    try:
        source = source_of(subscription.url)
        _Reading(alias, subscription, source, place_of(subscription, source)).run(stopping, rest, is_over)
    except ClaimLostError:
        logger.info("subscription %s is changed, or read by another worker", subscription)
        return
    except TopicError as fault:
        error = fault.code
    except (DatabaseError, InterfaceError) as fault:
        close_if_broken(alias, fault)  # which closes a connection that is lost
        error = "database"
    except SealingError:
        error = "secret_unavailable"
    except (Fault, Refused):
        error = "invalid_url"
    except Exception:
        logger.exception("Reading subscription %s failed unexpectedly.", subscription)
        error = INTERNAL_ERROR
    if error:
        logger.warning("subscription %s waits: %s", subscription, error)
    release(alias, subscription, error=error)


def remove_from_broker(subscription: TopicSubscription) -> None:
    """Remove the consumer of a deleted subscription from its broker. A failure is only logged."""
    try:
        source = source_of(subscription.url)
        place = place_of(subscription, source)
        budget = budget_for(place.net, until=monotonic() + STEP, connect_timeout=STEP, owner=place.owner)
        source.remove(place, budget)
    except Exception as error:
        message = "Could not remove the consumer %s from its broker (%s). Remove it manually."
        logger.warning(message, subscription, type(error).__name__)


class _Reading:
    """One connection's life."""

    def __init__(self, alias: str, subscription: TopicSubscription, source: Source, place: Place) -> None:
        self._alias, self._subscription = alias, subscription
        self._source, self._place = source, place
        self._looks_at = 0.0
        self._error = ""

    def run(
        self, stopping: Callable[[], bool], rest: Callable[[float], object], is_over: Callable[[], bool]
    ) -> None:
        """Read until `stopping`. Raises TopicError, ClaimLostError and errors of the database."""
        known = self._subscription
        beginning = Beginning(known.start, known.positions, known.created_at)
        with closing(
            self._within(lambda budget: self._source.open(self._place, beginning, budget))
        ) as reader:
            records: list[Record] = []
            while not stopping() and (records or not is_over()):
                if self._is_full(reader):
                    rest(1.0)
                elif records := records or self._ask(reader, reader.read):
                    if self._is_stored(records):
                        self._ask(reader, reader.acknowledge)
                        records = []
                    else:
                        rest(1.0)

    def _is_stored(self, records: list[Record]) -> bool:
        """Try to store the records, and return whether that succeeded.

        After a failure, the caller keeps the records and the connection. Reconnecting would count as a failed
        delivery, and brokers discard a message after too many of those.
        """
        try:
            store(self._alias, self._subscription, records)
        except ClaimLostError:
            raise
        except (DatabaseError, InterfaceError) as error:
            close_if_broken(self._alias, error)  # This closes a broken connection.
            if self._error != "database":
                # The database's message can contain the record's data.
                logger.warning(
                    "Could not store records of %s (%s).", self._subscription, type(error).__name__
                )
            self._error = "database"
        except Exception:
            if self._error != INTERNAL_ERROR:
                logger.exception("Could not store records of %s.", self._subscription)
                self._looks_at = 0.0
            self._error = INTERNAL_ERROR
        else:
            self._error = ""
        return not self._error

    def _is_full(self, reader: Reader) -> bool:
        """Now and then prolong the claim and note what waits; whether the outbox has enough for now."""
        if monotonic() < self._looks_at:
            return False
        waiting = OutboxEntry.objects.using(self._alias).filter(dispatched_at=None, set_aside_at=None)
        is_full = waiting.order_by()[: MOST_WAITING + 1].count() > MOST_WAITING
        error = "outbox_full" if is_full else self._error
        lag = self._ask(reader, reader.lag)
        if getattr(reader, "has_competitor", False):
            error = error or IN_USE
        keep(self._alias, self._subscription, lag=lag, error=error)
        if not is_full:
            self._looks_at = monotonic() + EVERY
        return is_full

    def _ask(self, reader: Reader, question: Callable[[], T]) -> T:
        def ask(budget: Budget) -> T:
            reader.within(budget)
            return question()

        return self._within(ask)

    def _within(self, work: Callable[[Budget], T]) -> T:
        """Let the broker be asked something in the time of one step. Raises TopicError for all that fails."""
        budget = budget_for(
            self._place.net,
            until=monotonic() + STEP,
            connect_timeout=STEP,
            owner=self._place.owner,
            most_read=self._source.most_read,
        )
        try:
            return work(budget)
        except TopicError:
            raise
        except Exception as error:  # whatever a broker's library raises
            result = what_failed(self._source.broker, error, budget)
            raise TopicError(f"{result.error} {result.detail}".strip()) from None
