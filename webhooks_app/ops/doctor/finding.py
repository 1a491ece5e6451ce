"""The result type of doctor checks."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import NamedTuple


class Level(StrEnum):
    """The severity of a finding. Only FAILED makes `webhooks_doctor` exit with an error."""

    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"
    SKIPPED = "skipped"


class AffectedEndpoint(NamedTuple):
    """An endpoint's primary key, and a line that says how a problem affects it."""

    pk: int
    text: str


@dataclass(frozen=True, slots=True)
class Finding:
    """One result of a check. `fix` describes how to resolve the problem.

    `since` is when the work that the finding is about stopped making progress, if that is known.
    `cases` names the parts of a problem whose starts are unknown, so that alerts can recognize a new one.
    """

    level: Level
    subject: str
    message: str
    fix: str = ""
    since: datetime | None = None
    endpoints: Sequence[AffectedEndpoint] = ()
    cases: Sequence[str] = ()


Check = Callable[[], Iterator[Finding]]


def ok(subject: str, message: str) -> Finding:
    """Return a finding for a check that passed."""
    return Finding(Level.OK, subject, message)


def warning(subject: str, message: str, fix: str) -> Finding:
    """Return a finding for a problem that reduces performance or security, or may cause failures later."""
    return Finding(Level.WARNING, subject, message, fix)


def failed(
    subject: str, message: str, fix: str, *, since: datetime | None = None, cases: Sequence[str] = ()
) -> Finding:
    """Return a finding for a problem that prevents delivery or makes it unsafe."""
    return Finding(Level.FAILED, subject, message, fix, since, cases=cases)
