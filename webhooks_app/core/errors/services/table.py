"""The row type and the lookup that all error tables share."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from itertools import chain

from ...retries.retry import PERMANENT_ERRORS

# Only the start of a message is searched, because the service controls its length.
_MAX_MESSAGE_LENGTH = 2_000


class Party(StrEnum):
    """Who must fix an error."""

    # The endpoint's owner. For a topic subscription, this is the broker's administrator.
    OWNER = "owner"
    # The operator of this app.
    OPERATOR = "operator"
    # The code that emitted the event.
    PRODUCER = "producer"
    # The error normally passes without any action.
    NOBODY = "nobody"


OWNER, OPERATOR, PRODUCER, NOBODY = Party


@dataclass(frozen=True, slots=True)
class ServiceError:
    """One error of a service.

    Attributes:
        code: The service's own code.
        pattern: A regular expression that the service's message must contain, if a code has several causes.
        error: The error code to record in the attempt or the subscription.
        detail: The detail to record. By default, this is the service's code.
        is_permanent: Whether the event can never be accepted. Other errors are retried.
        party: Who must fix the error.
    """

    code: str
    pattern: str
    error: str
    detail: str
    is_permanent: bool
    party: Party

    def __post_init__(self) -> None:
        if self.is_permanent != (self.error in PERMANENT_ERRORS):
            raise ValueError(f"the row for {self.code} contradicts the retry rule for {self.error}")


def temporary(
    error: str, party: Party, codes: str, *, pattern: str = "", detail: str = ""
) -> list[ServiceError]:
    """Return a row for each of the space-separated codes, after which a delivery is retried."""
    return [ServiceError(code, pattern, error, detail or code, False, party) for code in codes.split()]


def permanent(error: str, codes: str, *, pattern: str = "", detail: str = "") -> list[ServiceError]:
    """Return a row for each of the space-separated codes, which reject the event itself."""
    return [ServiceError(code, pattern, error, detail or code, True, PRODUCER) for code in codes.split()]


class ErrorTable:
    """The errors of one service. The first matching row applies, so rows with a pattern come first."""

    def __init__(self, *groups: Iterable[ServiceError]) -> None:
        self._rows = tuple(chain(*groups))

    def __iter__(self) -> Iterator[ServiceError]:
        return iter(self._rows)

    def find(self, code: object, message: str = "") -> ServiceError | None:
        """Return the row for a service's code and message, or None if the error is unknown."""
        code = str(code)
        message = message[:_MAX_MESSAGE_LENGTH]
        rows = (row for row in self._rows if row.code == code)
        return next((row for row in rows if re.search(row.pattern, message, re.IGNORECASE)), None)

    def classify(self, code: object, message: str = "") -> tuple[str, str]:
        """Return the error and the detail to record. An unknown error is temporary, and keeps its code."""
        row = self.find(code, message)
        return (row.error, row.detail) if row else ("unavailable", str(code))
