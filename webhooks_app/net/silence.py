"""Ask Linux whether an open TCP connection still works, and end one that is no longer needed.

A timeout ends only one stream of an HTTP/2 connection, and libcurl keeps using the connection.
"""

import os
import socket
import struct
from contextlib import suppress
from typing import Final

# `tcpi_retransmits`, `tcpi_snd_mss`, `tcpi_last_data_recv` and `tcpi_last_ack_recv` in linux/tcp.h.
_TCP_INFO: Final = struct.Struct("2xB13xI32xII")
# One retransmission can follow from a single lost packet.
_MIN_RETRANSMISSIONS: Final = 2


def get_local_port(fd: int) -> int:
    """Return the local port of an open socket, or 0 if there is no descriptor to ask with."""
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as connection:
        return int(connection.getsockname()[1])
    return 0


def shut_down(fd: int) -> None:
    """End a connection, and leave its descriptor to libcurl."""
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as connection:
        connection.shutdown(socket.SHUT_RDWR)


def check_silence(fd: int, seconds: float) -> bool:
    """Return whether no data has arrived for `seconds`, and shut the connection down if it is dead.

    It is dead if the other machine has also stopped acknowledging packets. A server that is slow to read or
    to respond still acknowledges them.
    """
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as connection:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        retransmissions, segment_bytes, ms_since_data, ms_since_acknowledgment = _TCP_INFO.unpack(info)
        if not segment_bytes:
            return True  # gVisor leaves all four fields at zero, so the connection may be dead.
        if retransmissions >= _MIN_RETRANSMISSIONS and ms_since_acknowledgment > seconds * 1000:
            connection.shutdown(socket.SHUT_RDWR)
        return bool(ms_since_data > seconds * 1000)
    return False
