"""Test hosts. Each is a network namespace with one TUN device, and has no link to the machine's network."""

import fcntl
import os
import struct
import subprocess
from contextlib import contextmanager
from pathlib import Path

from scripts.servers.processes import find_daemon

SUBNET = "10.77.0.0/16"
# With this limit, a modest response fills the sockets' buffers, whatever the machine's defaults are.
SOCKET_BUFFER_BYTES = 131_072

_DEVICE = "test0"
_OWN_NAMESPACE = "/proc/thread-self/ns/net"
# These constants are from Linux's header `if_tun.h`.
_TUNSETIFF = 0x400454CA
_IFF_TUN = 0x0001
_IFF_NO_PI = 0x1000


class Host:
    """A host whose packets can be read from and written to the file descriptor `device`.

    Raises:
        OSError: This process may not create or configure a network namespace.
    """

    def __init__(self, address):
        self.address = address
        with _restoring_namespace():
            os.unshare(os.CLONE_NEWNET)
            self._namespace = os.open(_OWN_NAMESPACE, os.O_RDONLY)
            self.device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            request = struct.pack("16sH22x", _DEVICE.encode(), _IFF_TUN | _IFF_NO_PI)
            fcntl.ioctl(self.device, _TUNSETIFF, request)
            self._configure()

    def _configure(self):
        commands = [
            "link set lo up",
            f"address add {self.address}/32 dev {_DEVICE}",
            f"link set {_DEVICE} txqueuelen 10000 up",
            f"route add {SUBNET} dev {_DEVICE} congctl cubic",
        ]
        subprocess.run([find_daemon("ip"), "-batch", "-"], input="\n".join(commands), text=True, check=True)
        for name in ("tcp_rmem", "tcp_wmem"):  # Each namespace has its own values.
            Path("/proc/sys/net/ipv4", name).write_text(f"4096 65536 {SOCKET_BUFFER_BYTES}")

    @contextmanager
    def entered(self):
        """Move the calling thread to this host. Its new sockets, threads and processes stay there."""
        with _restoring_namespace():
            os.setns(self._namespace, os.CLONE_NEWNET)
            yield

    def close(self):
        os.close(self.device)
        os.close(self._namespace)


@contextmanager
def _restoring_namespace():
    with Path(_OWN_NAMESPACE).open("rb") as original:
        try:
            yield
        finally:
            os.setns(original.fileno(), os.CLONE_NEWNET)
