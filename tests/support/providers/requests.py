"""Valid requests from each provider, signed with the provider's library where one exists."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_TOLD: Final = json.loads((Path(__file__).parents[2] / "vectors" / "inbound.json").read_text())
# The signing time, and a test certificate that replaces Amazon's and PayPal's.
NOW: Final[int] = _TOLD["now"]
CERTIFICATE: Final[str] = _TOLD["certificate"]


@dataclass(frozen=True)
class Genuine:
    """A request and the `(id, type)` of its events. Some providers do not sign the whole body."""

    name: str
    provider: str
    secret: str
    url: str
    headers: dict[str, str]
    body: str
    events: list[list[str]]
    body_is_signed: bool = True


REQUESTS: Final = {each["name"]: Genuine(**each) for each in _TOLD["requests"]}
