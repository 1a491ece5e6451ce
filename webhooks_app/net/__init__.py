"""Outgoing connections, with SSRF protection and limits on time and size.

Only this package opens connections to receivers and brokers. It has two HTTP transports, libcurl and
`requests`, and sockets for broker clients. What is sent over them belongs in `destinations`.
"""

from typing import TYPE_CHECKING

from ..core.lazy_exports import build_getattr

# Type checkers would accept any name in a module that has `__getattr__`.
if not TYPE_CHECKING:
    __getattr__ = build_getattr(__name__, {})
