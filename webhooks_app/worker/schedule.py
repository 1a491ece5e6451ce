"""Decide when a worker process starts its next pass. No database access.

A pass polls the database, fans out new events and claims due deliveries. The processes of a Celery pool share
one schedule, so that an idle or lightly loaded pool polls as rarely as a single process. All times are on the
monotonic clock, which the processes of a machine share.

A busy process leaves the next pass to the others, which spreads a backlog across the pool.
"""

import ctypes
import math
import random
import time
from typing import Final

from ..core.passes import PAUSE_SECONDS, NextPass

# If the process that made the last pass is this late for the next one, another process makes it.
TAKEOVER_SECONDS: Final = 0.2
# After a pass has left a backlog, all processes of the pool make passes for this long.
BACKLOG_SECONDS: Final = 1.0


class SharedTimes(ctypes.Structure):
    """The part of the schedule that a pool shares.

    There is no lock, because a process can be killed at any time. A lost update causes an unnecessary pass,
    or delays one by at most the poll interval.

    Attributes:
        turn: the ID of the `Schedule` that started or finished the last pass.
        started_at: when the last pass started.
        next_pass_at: when the next pass is due without a request.
        paused_until: when the pause after the last pass that found work ends.
        backlog_until: until when all processes make passes.
        next_sweep_at: when the periodic sweep is due.
    """

    _fields_ = (
        ("turn", ctypes.c_uint64),
        ("started_at", ctypes.c_double),
        ("next_pass_at", ctypes.c_double),
        ("paused_until", ctypes.c_double),
        ("backlog_until", ctypes.c_double),
        ("next_sweep_at", ctypes.c_double),
    )
    turn: int
    started_at: float
    next_pass_at: float
    paused_until: float
    backlog_until: float
    next_sweep_at: float


class Schedule:
    """One process's view of the schedule."""

    def __init__(self, shared: SharedTimes) -> None:
        self._shared = shared
        self._id = random.SystemRandom().getrandbits(64)
        self._finished_at = 0.0
        self._requested_at = -math.inf
        self._is_urgent = False
        self._must_poll_first = True
        self._is_fan_out_requested = False
        self._fan_out_paused_until = 0.0

    def request_pass(self, *, skip_pause: bool = False) -> None:
        """Ask for a pass, from any thread. Unless `skip_pause` is set, a pass of any process will do."""
        shared = self._shared
        self._requested_at = time.monotonic()
        if skip_pause:
            self._is_urgent = True
        # This lets another process take over if this one is blocked.
        shared.next_pass_at = min(shared.next_pass_at, max(self._requested_at, shared.paused_until))

    def request_fan_out(self) -> bool:
        """Ask for a pass that only needs to fan out, from any thread. Return False if one is already due."""
        is_first = not self._is_fan_out_requested
        self._is_fan_out_requested = True
        return is_first

    def take_fan_out_request(self) -> bool:
        """Return whether a fan-out has been requested. If so, the caller runs it."""
        if not self._is_fan_out_requested:
            return False
        self._is_fan_out_requested = False
        return True

    def get_start_time(self) -> float:
        """Return when this process should start a pass, which can be in the past."""
        return min(
            self.get_poll_time(), self._fan_out_paused_until if self._is_fan_out_requested else math.inf
        )

    def get_poll_time(self) -> float:
        """Return when this process should start a pass that polls."""
        shared = self._shared
        if self._is_urgent:
            return 0.0
        return min(
            shared.next_pass_at + (0.0 if shared.turn == self._id else TAKEOVER_SECONDS),
            shared.paused_until if self._requested_at >= shared.started_at else math.inf,
            self._finished_at + PAUSE_SECONDS if time.monotonic() < shared.backlog_until else math.inf,
        )

    def is_poll_due(self) -> bool:
        """Return whether a pass that starts now must poll, even if only new events have woken the worker."""
        return self._must_poll_first or time.monotonic() >= self.get_poll_time()

    def start_pass(self) -> None:
        """Record the start of a pass that polls."""
        self._is_urgent = False
        self._requested_at = -math.inf
        self._shared.turn = self._id
        self._shared.started_at = self._shared.next_pass_at = time.monotonic()

    def follow(self, plan: NextPass) -> None:
        """Record the end of a pass."""
        self._must_poll_first = plan.must_poll_first
        self._fan_out_paused_until = time.monotonic() + plan.fan_out_pause
        if plan.skips_pause or (plan.must_poll_first and plan.idle_seconds is None):
            self.request_pass(skip_pause=plan.skips_pause)
        if plan.idle_seconds is not None:
            self.finish_pass(
                has_found_work=plan.has_found_work,
                has_backlog=plan.has_backlog,
                idle_seconds=plan.idle_seconds,
            )

    def finish_pass(self, *, has_found_work: bool, has_backlog: bool, idle_seconds: float) -> None:
        """Schedule the next pass: after the pause if this one found work, or else after `idle_seconds`."""
        now = time.monotonic()
        if has_backlog:
            self._shared.backlog_until = now + BACKLOG_SECONDS
        if has_found_work:
            # The request outlasts the schedule of a concurrent pass that has not seen this pass's changes.
            self.request_pass()
            self._shared.paused_until = now + PAUSE_SECONDS
        self._finished_at = now
        self._shared.turn = self._id
        self._shared.next_pass_at = now + (PAUSE_SECONDS if has_found_work else idle_seconds)

    def take_sweep(self, interval: float) -> bool:
        """Return whether the periodic sweep is due. If so, the caller runs it for the pool."""
        now = time.monotonic()
        is_due = 0 < self._shared.next_sweep_at <= now
        if is_due or not self._shared.next_sweep_at:
            self._shared.next_sweep_at = now + interval
        return is_due
