"""The input and output types of signature schemes."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ..extensions import NO_ENDPOINT, EndpointInfo
from ..text.texts import MaybeLazy
from .keys import SECRET, Key

Headers = tuple[tuple[str, str], ...]

# A message ID consists of visible ASCII characters except the dot, which separates the parts of the signed
# content.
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
    endpoint: EndpointInfo = NO_ENDPOINT
    event_type: str = ""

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

    @property
    def secret(self) -> str:
        """The shared secret exactly as the receiver knows it, including any prefix."""
        return self.key.text


class SignatureScheme:
    """The base class of signature schemes. One instance is shared by all threads.

    Attributes:
        name: The value to list in an endpoint's `signing` field.
        label: The name to show in forms, which can be a lazy translation.
        key_type: `secret`, `ed25519` or `es256`.
        accepts_text_secret: Whether the secret can be any text, instead of `whsec_` and base64.
        requires_key: If false, an imported endpoint may have no secret, and `sign()` then gets no keys.
    """

    name: str = ""
    label: MaybeLazy = ""
    key_type: str = SECRET
    accepts_text_secret: bool = True
    requires_key: bool = True

    def sign(
        self, request: UnsignedRequest, keys: Sequence[SigningKey]
    ) -> Mapping[str, str] | Iterable[tuple[str, str]]:
        """Return the headers to add. `keys` is newest first, and has several entries during a rotation."""
        raise NotImplementedError
