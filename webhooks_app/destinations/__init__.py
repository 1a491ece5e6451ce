"""Send events to HTTP endpoints, brokers and object storage. Subclass `Broker` to add a destination.

Each protocol has its own modules, which sign or encode a message and report the result. `net` provides the
connections, and `pipeline` decides what is sent and when.
"""

from typing import TYPE_CHECKING

from ..core.lazy_exports import build_getattr

if TYPE_CHECKING:
    from ..core.validation import InvalidValue
    from ..net.responses import Failure
    from ..net.streams import connect, encrypt
    from . import memory
    from .broker import Broker, Connection, Connections, Place, Record, refused, stored

__all__ = [
    "Broker",
    "Connection",
    "Connections",
    "Failure",
    "InvalidValue",
    "Place",
    "Record",
    "connect",
    "encrypt",
    "memory",
    "refused",
    "stored",
]

# Type checkers would accept any name in a module that has `__getattr__`.
if not TYPE_CHECKING:
    __getattr__ = build_getattr(
        __name__,
        {
            "Broker": ".broker",
            "Connection": ".broker",
            "Connections": ".broker",
            "Failure": "..net.responses",
            "InvalidValue": "..core.validation",
            "Place": ".broker",
            "Record": ".broker",
            "connect": "..net.streams",
            "encrypt": "..net.streams",
            "refused": ".broker",
            "stored": ".broker",
        },
    )
