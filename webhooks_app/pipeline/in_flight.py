"""What is in flight: the deliveries of one lease, from when they are claimed until all is recorded."""

import logging
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from math import inf

from django.db import DataError, IntegrityError, InterfaceError, OperationalError

from ..db.transactions import run_transaction
from ..destinations.base import Sent, Steps
from ..destinations.config import EndpointConfig, load_configs
from ..exceptions import OutOfResources
from . import announce
from .lease.probes import ping_payloads
from .limits import charge_bytes, tokens_for_bytes
from .record.write import Recorded, give_back, record
from .send import Configs, lost, read_payloads, send_delivery, send_together
from .work import BATCH_BYTES, LONGEST_UNIT, ClaimedDelivery, Done, Lease, Payload, Unit

logger = logging.getLogger("webhooks_app.pipeline")

FULL = 100
LINGER = 0.1
# Bytes of bodies that wait in one chain behind what is being sent; the memory of a process is everybody's.
WAITING = 262_144


class OutcomesKeptError(Exception):
    """Some outcomes were not written, because the state rows of their endpoints are locked."""


class InFlight:
    """Claimed deliveries and what became of them. `finish` is called by senders, the rest by the worker."""

    def __init__(
        self, lease: Lease, payloads: dict[int, Payload], notify: Callable[["InFlight"], None]
    ) -> None:
        self.lease = lease
        self.sent_at = time.monotonic()
        self.retry_at = 0.0
        self._payloads = payloads
        self._notify = notify
        self._lock = threading.Lock()
        self._open = len(lease.deliveries)
        self._needed = Counter(delivery.event_id for delivery in lease.deliveries)
        self._units = {unit[-1].id: unit for unit in lease.units}
        # Those that have ended, until the worker has taken their senders back.
        self.ended: deque[Unit] = deque()
        self._done: list[Done] = [
            lost(lease, delivery, payloads.get(delivery.event_id)) for delivery in lease.lost
        ]
        self._first_at = self.sent_at if self._done else 0.0
        # A broker takes many events at once, so there is nothing that small leases would divide.
        self.is_for_brokers = all(lease.gates[unit[0].endpoint_id].together > 1 for unit in lease.units)

    def works(self, configs: Configs, stopping: Callable[[], bool]) -> Iterator[Steps[None]]:
        """Yield the work that sends everything, a piece for each unit."""
        for unit in self.lease.units:
            config = configs.get(unit[0].endpoint_id)
            if config is None or config.is_http:
                yield self.send(unit, config, stopping)
            else:
                yield self._send_together(unit, config, stopping)

    def _send_together(self, unit: Unit, config: EndpointConfig, stopping: Callable[[], bool]) -> Steps[None]:
        """Send a unit to a broker in rounds: of each lane one delivery at a time, of what has no order all.

        All outcomes are handed in at once: recorded in parts, an object could be repeated in parts.
        """
        waiting, outcomes = list(unit), list[Done]()
        while waiting:
            turn, behind = (waiting, []) if self._is_object(unit) else _next_round(waiting)
            found = yield from self._send_round(turn, config, stopping)
            stopped = {done.delivery.lane for done in found if behind and not self._goes_on(done)}
            waiting = [delivery for delivery in behind if delivery.lane not in stopped]
            outcomes += [*found, *(self._unsent(each) for each in behind if each.lane in stopped)]
        self.finish(outcomes)

    def _is_object(self, unit: Sequence[ClaimedDelivery]) -> bool:
        """Whether a unit becomes one object, whose lines are in order."""
        return self.lease.gates[unit[0].endpoint_id].gathers is not None

    def _send_round(
        self, deliveries: Sequence[ClaimedDelivery], config: EndpointConfig, stopping: Callable[[], bool]
    ) -> Steps[list[Done]]:
        try:
            found = yield from send_together(
                self.lease,
                deliveries,
                config,
                self._payloads,
                stopping=stopping(),
                in_order=any(each.lane is not None for each in deliveries) and self._is_object(deliveries),
            )
        except OutOfResources:
            now = self.lease.now(time.monotonic())
            found = [Done(delivery, None, None, now) for delivery in deliveries]
        except Exception as error:
            logger.error("a batch met a fault of ours: %s", type(error).__name__)
            found = [lost(self.lease, each, self._payloads.get(each.event_id)) for each in deliveries]
        for done in found:
            done.url = config.shown_url
        return found

    def _goes_on(self, done: Done) -> bool:
        """Whether the next one of a unit follows."""
        in_time = time.monotonic() - self.sent_at < LONGEST_UNIT
        return in_time and done.sent is not None and done.sent.result.ok

    def _unsent(self, delivery: ClaimedDelivery) -> Done:
        """Return the end of a delivery that is given back."""
        return Done(delivery, self._payloads.get(delivery.event_id), None, self.lease.now(time.monotonic()))

    def send(self, unit: Unit, config: EndpointConfig | None, stopping: Callable[[], bool]) -> Steps[None]:
        """Send a unit's deliveries one after another.

        The first that does not succeed ends it, and so does the end of its time; what comes behind is given
        back unattempted.
        """
        for place, delivery in enumerate(unit, 1):
            done = yield from self._send(delivery, config, stopping)
            done.url = config.shown_url if config else ""
            if not self._goes_on(done):
                self.finish([done, *map(self._unsent, unit[place:])])
                return
            self.finish([done])

    def _send(
        self, delivery: ClaimedDelivery, config: EndpointConfig | None, stopping: Callable[[], bool]
    ) -> Steps[Done]:
        payload = self._payloads.get(delivery.event_id)
        try:
            return (yield from send_delivery(self.lease, delivery, config, payload, stopping=stopping()))
        except OutOfResources:
            # No fault of the receiver's: given back without its payload, it waits a moment.
            return Done(delivery, None, None, self.lease.now(time.monotonic()))
        except Exception as error:  # without an outcome it would keep a sender's place for ever
            logger.error("a request met a fault of ours: %s", type(error).__name__)
            return lost(self.lease, delivery, payload)

    def finish(self, outcomes: Sequence[Done]) -> None:
        """Take outcomes; the worker is told when there is enough to record. A unit's last frees a sender."""
        with self._lock:
            self._first_at = self._first_at or time.monotonic()
            self._done += outcomes
            self._open -= len(outcomes)
            for done in outcomes:
                self._needed[done.delivery.event_id] -= 1
                if not self._needed[done.delivery.event_id]:
                    self._payloads.pop(done.delivery.event_id, None)
                if unit := self._units.pop(done.delivery.id, None):
                    self.ended.append(unit)
            ripe = not self._open or len(self._done) >= FULL
        if ripe:
            self._notify(self)

    @property
    def settled(self) -> bool:
        """Whether everything is recorded."""
        return not self._open and not self._done

    def is_ripe(self, now: float) -> bool:
        """Whether outcomes wait that should be recorded now."""
        if not self._done or now < self.retry_at:
            return False
        return not self._open or len(self._done) >= FULL or now - self._first_at >= LINGER

    def record(self, alias: str) -> Recorded:
        """Record what is done; the outcomes are kept when the database fails.

        Raises:
            OutcomesKeptError: those of some endpoints were kept, the others are recorded.
        """
        with self._lock:
            done, self._done = self._done, []
            self._first_at = 0.0
        try:
            result = record(alias, self.lease, done)
        except Exception:
            with self._lock:
                self._done = done + self._done
                self._first_at = self._first_at or time.monotonic()
            raise
        if result.kept:
            with self._lock:
                self._done = result.kept + self._done
                self._first_at = self._first_at or time.monotonic()
        announce.recorded(result, self.lease.now(time.monotonic()))
        if result.kept:
            raise OutcomesKeptError
        return result

    def record_singly(self, alias: str) -> None:
        """Record outcome by outcome, after all together were refused: one faulty one stops no other.

        An outcome that cannot be written is recorded without what its receiver answered.

        Raises:
            OutcomesKeptError: some could not be written even so.
        """
        with self._lock:
            done, self._done = self._done, []
        refused: list[Done] = []
        try:
            while done:
                try:
                    self._record_one(done[0], alias)
                except (OperationalError, InterfaceError, OutcomesKeptError):
                    raise
                except Exception:  # whatever is wrong with this one, the next may be fine
                    refused.append(done[0])
                del done[0]
        finally:
            with self._lock:
                self._done = refused + done + self._done
        if refused:
            raise OutcomesKeptError

    def _record_one(self, done: Done, alias: str) -> None:
        try:
            result = record(alias, self.lease, [done])
        except (DataError, IntegrityError):
            result = record(alias, self.lease, [_bare(done)])
        announce.recorded(result, self.lease.now(time.monotonic()))
        if result.kept:
            raise OutcomesKeptError

    def give_up(self) -> int:
        """Forget outcomes that could not be recorded before the claim lapsed; another worker has it."""
        with self._lock:
            dropped, self._done = len(self._done), []
        return dropped


def _next_round(
    deliveries: Sequence[ClaimedDelivery],
) -> tuple[list[ClaimedDelivery], list[ClaimedDelivery]]:
    """Return what may go to a broker now, and what is behind that in its lanes."""
    first, behind, lanes = list[ClaimedDelivery](), list[ClaimedDelivery](), set[str]()
    for delivery in deliveries:
        (behind if delivery.lane in lanes else first).append(delivery)
        if delivery.lane is not None:
            lanes.add(delivery.lane)
    return first, behind


def _bare(done: Done) -> Done:
    if done.sent is None:
        return done
    result = replace(done.sent.result, headers=(), body=b"", detail="unrecordable", target_ip=None)
    return replace(done, sent=Sent(result))


def begin(
    alias: str, lease: Lease, configs: Configs, notify: Callable[[InFlight], None] = lambda _: None
) -> InFlight:
    """Read what the requests of a lease need; when that fails the lease is given back.

    Else it would keep its deliveries until it lapses, and count against them.
    """
    try:
        prepare(alias, lease, configs)
        return InFlight(lease, payloads_of(alias, lease), notify)
    except Exception:
        give_back(alias, lease)
        raise


def prepare(alias: str, lease: Lease, configs: Configs) -> None:
    """Load the configurations that a lease's endpoints need and the process does not have."""
    wanted = {delivery.endpoint_id for delivery in lease.deliveries}
    missing = configs.missing({endpoint_id: lease.gates[endpoint_id].revision for endpoint_id in wanted})
    if missing:
        configs.add(load_configs(alias, missing))


def payloads_of(alias: str, lease: Lease) -> dict[int, Payload]:
    """Return what a lease sends, by event; large bodies cost more tokens of shared limits."""
    deliveries = (*lease.deliveries, *lease.lost)
    payloads = read_payloads(alias, {delivery.event_id for delivery in deliveries if not delivery.is_ping})
    _put_off(lease, payloads)
    sizes = {key: len(each.body or b"") for key, each in payloads.items()}
    if tokens := tokens_for_bytes(lease, sizes):
        run_transaction(alias, lambda tx: charge_bytes(tx, lease, tokens), durable=False)
    return {**payloads, **ping_payloads(deliveries, lease.gates, lease.claimed_at)}


def _put_off(lease: Lease, payloads: dict[int, Payload]) -> None:
    """Let go of bodies that would wait behind many others of their lane; a later claim reads them again."""
    units = lease.units
    if all(len(unit) == 1 for unit in units):
        return
    sent: set[int] = set()
    for unit in units:
        waiting = 0
        gate = lease.gates[unit[0].endpoint_id]
        most = inf if gate.gathers is not None else BATCH_BYTES if gate.together > 1 else WAITING
        for place, delivery in enumerate(unit):
            payload = payloads.get(delivery.event_id)
            waiting += len(payload.body or b"") if place and payload else 0
            if waiting > most:
                break
            sent.add(delivery.event_id)
    for unit in units:
        for delivery in unit:
            if delivery.event_id not in sent and (payload := payloads.get(delivery.event_id)):
                payloads[delivery.event_id] = replace(payload, body=b"", is_put_off=True)
