"""Base classes for your own signature schemes and body formats."""

from .core.extensions import EndpointInfo
from .core.formats import BodyFormat, Content, Event, FormatOptions
from .core.signing import SignatureScheme, SigningKey, UnsignedRequest

__all__ = [
    "BodyFormat",
    "Content",
    "EndpointInfo",
    "Event",
    "FormatOptions",
    "SignatureScheme",
    "SigningKey",
    "UnsignedRequest",
]
