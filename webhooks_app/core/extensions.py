"""Types that signature schemes and body formats share."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from uuid import NAMESPACE_URL, UUID, uuid5

from .states import AttemptResult
from .text.texts import Text, translatable

# The code for an event whose schema version is newer than the sending process's.
UNKNOWN_VERSION: Final = "unknown_version"
# The code for an event that an endpoint expects in another schema version, while there is no converter.
MISSING_CONVERTER: Final = "missing_converter"
# The codes for an event that cannot be converted to the endpoint's payload version.
CONVERSION_ERRORS: Final = frozenset({"payload_converter", UNKNOWN_VERSION, MISSING_CONVERTER})
# The code for an event whose stored body the sending process cannot decode.
UNDECODABLE_BODY: Final = "undecodable_body"
# The explanation for each code of an `ExtensionError`.
RENDER_ERRORS: Final[Mapping[str, Text]] = {
    "body_format": translatable("The endpoint's body format failed on our side, so the event was not sent."),
    "payload_converter": translatable("The payload converter failed on our side, so the event was not sent."),
    "signature_scheme": translatable(
        "The endpoint's signature scheme failed on our side, so the event was not sent."
    ),
    UNKNOWN_VERSION: translatable(
        "The event's payload version was not yet deployed on our side, so the event was not sent."
    ),
    MISSING_CONVERTER: translatable(
        "We cannot yet convert the event to the endpoint's payload version, so it was not sent."
    ),
    UNDECODABLE_BODY: translatable("The stored event could not be read on our side, so it was not sent."),
}


@dataclass(frozen=True, slots=True)
class EndpointInfo:
    """The endpoint that a request is for."""

    id: str = ""
    external_id: str | None = None
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)

    @property
    def uuid(self) -> UUID:
        """The external ID if it is a UUID, or otherwise a UUID derived from the endpoint's ID."""
        try:
            return UUID(self.external_id or "")
        except ValueError:
            return uuid5(NAMESPACE_URL, self.id)


NO_ENDPOINT: Final = EndpointInfo()


class ExtensionError(ValueError):
    """A signature scheme, body format or payload converter raised an error or is no longer configured.

    `code` is a key of `RENDER_ERRORS`. It is recorded as the attempt's detail.
    """

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code

    @property
    def result(self) -> AttemptResult:
        """The result to record for the attempt."""
        return AttemptResult(error="internal_error", detail=self.code)
