"""The input and output types of signature schemes."""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from .keys import Key

Headers = tuple[tuple[str, str], ...]

# Visible ASCII without the dot that separates the parts of the signed content.
_MESSAGE_ID: Final = re.compile(r"[!-\-/-~]{1,256}")


class SigningError(ValueError):
    """A request cannot be signed.

    `code` is `unknown_scheme`, `no_key`, `bad_key`, `bad_id`, `bad_timestamp`, `no_library` (the scheme's
    library is not installed) or `no_answer` (the key service did not respond).
    """

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


@dataclass(slots=True)
class UnsignedRequest:
    """A request to be signed.

    Attributes:
        timestamp: The Unix time of this attempt in seconds.
        hash_header: The header name for the `sha256` scheme.

    Raises:
        TypeError: The timestamp is not an int.
        SigningError: The timestamp is negative, or the ID is empty, is not visible ASCII or contains a dot.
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
        """The signed content as defined by Standard Webhooks."""
        return b"%b.%d.%b" % (self.id.encode("ascii"), self.timestamp, self.body)


@dataclass(frozen=True, slots=True)
class SigningKey:
    """An endpoint's key and the schemes that use it. `id` identifies the key to receivers."""

    schemes: tuple[str, ...]
    key: Key = field(repr=False)
    id: str = ""


class Scheme(NamedTuple):
    """A signature scheme. `sign` returns one header per key or a combined header."""

    name: str
    key_type: str
    sign: Callable[[UnsignedRequest, Sequence[SigningKey]], Iterable[tuple[str, str]]]
