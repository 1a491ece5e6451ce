"""What a signature scheme is given and gives back."""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from .keys import Key

Headers = tuple[tuple[str, str], ...]

# Visible ASCII without the dot that separates the parts of the signed content.
_MESSAGE_ID: Final = re.compile(r"[!-\-/-~]{1,256}")


class SigningError(ValueError):
    """What cannot be signed, as a `code`.

    `unknown_scheme` `no_key` `bad_key` `bad_id` `bad_timestamp` · `no_library` (the scheme's is not
    installed) · `no_answer` (from the service that holds the key).
    """

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


@dataclass(slots=True)
class Unsigned:
    """A request without its signature. `timestamp` is the time of this attempt in whole seconds since 1970.

    `hash_header` is the name of the header for the scheme `sha256`. Raises TypeError for a timestamp that is
    no int, SigningError for one before 1970, and for an id that is empty, not visible ASCII or has a dot.
    """

    id: str
    timestamp: int
    body: bytes
    method: str = "POST"
    url: str = ""
    content_type: str = "application/json"
    hash_header: str = "X-Hub-Signature-256"

    def __post_init__(self) -> None:
        if type(self.timestamp) is not int:
            raise TypeError("timestamp must be an int (Unix time in seconds)")
        if not _MESSAGE_ID.fullmatch(self.id):
            raise SigningError("bad_id")
        if self.timestamp < 0:
            raise SigningError("bad_timestamp")

    @property
    def content(self) -> bytes:
        """What Standard Webhooks signs."""
        return b"%b.%d.%b" % (self.id.encode("ascii"), self.timestamp, self.body)


@dataclass(frozen=True, slots=True)
class SigningKey:
    """A key of an endpoint, and the schemes that it signs by. `id` names it to receivers."""

    schemes: tuple[str, ...]
    key: Key = field(repr=False)
    id: str = ""


class Scheme(NamedTuple):
    """A way to sign. `kind` is that of its keys; `sign` returns a header for each key, or one for all."""

    name: str
    kind: str
    sign: Callable[[Unsigned, Sequence[SigningKey]], Iterable[tuple[str, str]]]
