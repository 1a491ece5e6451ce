"""Decide from a seed what goes wrong during the week, and at which times the simulation takes a step."""

from dataclasses import dataclass, replace
from datetime import timedelta
from enum import StrEnum, auto
from typing import NamedTuple

WEEK = timedelta(days=7)
# Only our own network fails on the first day. The last day leaves time for the retries and the recoveries.
FIRST_FAULT_AT = timedelta(days=1)
LAST_FAULT_AT = timedelta(days=6)
# Every trouble is observed when it starts, and again when it must have been reported.
OBSERVED_AFTER = (timedelta(), timedelta(minutes=40))


class Kind(StrEnum):
    """A kind of trouble. The target is an endpoint, a tenant or the whole installation."""

    OUTAGE = auto()  # The receiver responds with 500.
    GONE = auto()  # The receiver responds with 410.
    STOPPED_CONSUMER = auto()  # Nothing polls a pull endpoint.
    PAUSE = auto()
    FORMAT_ERROR = auto()
    RESOLVER_ERROR = auto()
    SUSPENSION = auto()
    SUSPENSION_LOOKUP_ERROR = auto()
    PARTNER_LOOKUP_ERROR = auto()
    LOST_MESSAGES = auto()
    STOPPED_WORKERS = auto()
    MISSING_BEAT = auto()
    DEPLOYMENTS = auto()  # The workers and beat restart every few minutes, and beat loses its schedule file.
    MAINTENANCE = auto()  # A table lock blocks the workers for a few minutes.
    NETWORK = auto()  # Our own DNS fails, so that no request reaches a receiver.


class Trouble(NamedTuple):
    kind: Kind
    target: str = ""


# Each trouble with its shortest and longest duration in hours.
TARGETS = {
    Trouble(Kind.OUTAGE, "acme-strict"): (10, 30),
    Trouble(Kind.OUTAGE, "acme-subject"): (8, 20),
    Trouble(Kind.OUTAGE, "books-fifo"): (3, 12),
    Trouble(Kind.OUTAGE, "cargo-expiring"): (4, 10),
    Trouble(Kind.OUTAGE, "cargo-vault"): (1, 8),
    Trouble(Kind.GONE, "acme-strict"): (3, 10),
    Trouble(Kind.GONE, "books-fifo"): (1, 4),
    Trouble(Kind.GONE, "dormant-orders"): (6, 20),
    Trouble(Kind.PAUSE, "books-fifo"): (1, 10),
    Trouble(Kind.PAUSE, "cargo-expiring"): (4, 10),
    Trouble(Kind.FORMAT_ERROR, "books-fifo"): (2, 12),
    Trouble(Kind.RESOLVER_ERROR, "cargo-vault"): (4, 24),
    Trouble(Kind.SUSPENSION, "acme"): (2, 12),
    Trouble(Kind.SUSPENSION_LOOKUP_ERROR, "acme"): (2, 6),
    Trouble(Kind.SUSPENSION_LOOKUP_ERROR, "cargo"): (2, 6),
    Trouble(Kind.PARTNER_LOOKUP_ERROR, "books"): (2, 6),
    Trouble(Kind.LOST_MESSAGES): (2, 8),
    Trouble(Kind.STOPPED_WORKERS): (1, 4),
    Trouble(Kind.MISSING_BEAT): (28, 36),
}
# These are not faults, so they also happen on the first day, and must cause no alert.
HARMLESS = (
    Trouble(Kind.PAUSE, "cargo-vault"),
    Trouble(Kind.SUSPENSION, "books"),
    Trouble(Kind.LOST_MESSAGES),
)
MAINTENANCE_DURATION = timedelta(seconds=200)
# These are the steps of the network's outage, which ends at the last. It is long enough, and has enough
# failures, to disable `acme-subject`.
NETWORK_STEPS = tuple(timedelta(minutes=minutes) for minutes in (60, 100, 180, 260, 300))
# The endpoints must have worked before the outage, and they work off their retries after it.
STEPS_AROUND_NETWORK = tuple(timedelta(minutes=minutes) for minutes in (20, 340))


@dataclass(frozen=True)
class Episode:
    trouble: Trouble
    start: timedelta
    end: timedelta


@dataclass(frozen=True)
class Schedule:
    """The episodes of a week and the times of its steps, both measured from the start of the week."""

    episodes: list[Episode]
    steps: list[timedelta]

    def get_troubles(self, at):
        return {episode.trouble for episode in self.episodes if episode.start <= at < episode.end}


def build_schedule(random, *, slot, max_gap, rounds):
    """Let each trouble happen `rounds` times. Steps are multiples of `slot`, and at most `max_gap` apart."""

    def place(trouble, hours, earliest, latest):
        duration = slot * random.randint(*(timedelta(hours=bound) // slot for bound in hours))
        start = slot * random.randint(earliest // slot, (latest - duration) // slot)
        return Episode(trouble, start, start + duration)

    episodes = [place(trouble, (1, 6), slot, FIRST_FAULT_AT) for trouble in HARMLESS]
    # The network's outage stops the heartbeat, so it must not cover all steps of a harmless trouble.
    episodes = [replace(episode, end=max(episode.end, NETWORK_STEPS[-1] + slot)) for episode in episodes]
    # Each of these spans several steps. The second deployments overlap the faults.
    episodes += [
        Episode(Trouble(Kind.DEPLOYMENTS), timedelta(hours=7), timedelta(hours=23)),
        Episode(Trouble(Kind.DEPLOYMENTS), timedelta(days=4), timedelta(days=5)),
        Episode(Trouble(Kind.MAINTENANCE), timedelta(hours=16), timedelta(hours=17)),
    ]
    for _ in range(rounds):
        episodes += [
            place(trouble, hours, FIRST_FAULT_AT, LAST_FAULT_AT) for trouble, hours in TARGETS.items()
        ]
    steps = {max_gap * index for index in range(WEEK // max_gap + 1)}
    for episode in episodes:
        steps |= {episode.start + delay for delay in OBSERVED_AFTER}
    episodes.append(
        Episode(Trouble(Kind.STOPPED_CONSUMER, "steady-pull"), timedelta(days=2), timedelta(days=4))
    )
    episodes.append(Episode(Trouble(Kind.NETWORK), NETWORK_STEPS[0], NETWORK_STEPS[-1]))
    steps |= {*NETWORK_STEPS, *STEPS_AROUND_NETWORK}
    return Schedule(episodes, sorted(steps))
