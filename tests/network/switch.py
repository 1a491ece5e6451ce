"""A switch that carries the test hosts' TCP packets, and rules that observe or drop them."""

import os
import random
import selectors
import socket
import struct
import threading
import time
from collections import Counter, deque
from contextlib import suppress
from typing import NamedTuple

_MAX_WAIT_SECONDS = 0.1
_FIN = 0x01
_SYN = 0x02
_ACK = 0x10


class Packet(NamedTuple):
    source: str
    destination: str
    source_port: int
    destination_port: int
    opens_connection: bool
    closes_connection: bool
    payload_bytes: int


def parse_packet(data):
    """Return the fields of a TCP packet over IPv4, or None for any other packet."""
    if data[0] >> 4 != 4 or data[9] != socket.IPPROTO_TCP:
        return None
    ip_header_bytes = 4 * (data[0] & 0x0F)
    source_port, destination_port, offset, flags = struct.unpack_from("!HH8xBB", data, ip_header_bytes)
    return Packet(
        source=socket.inet_ntoa(data[12:16]),
        destination=socket.inet_ntoa(data[16:20]),
        source_port=source_port,
        destination_port=destination_port,
        opens_connection=flags & (_SYN | _ACK) == _SYN,
        closes_connection=bool(flags & _FIN),
        payload_bytes=len(data) - ip_header_bytes - 4 * (offset >> 4),
    )


class Switch:
    """Forwards packets in a thread.

    Attributes:
        rules: Functions that take a `Packet`, and return True to drop it.
        unplugged: The addresses that neither send nor receive.
        distant: The addresses whose packets are delayed by half of `round_trip_seconds` in each direction.
    """

    def __init__(self, hosts, round_trip_seconds):
        self.rules = []
        self.unplugged = set()
        self.distant = set()
        self.round_trip_seconds = round_trip_seconds
        self._devices = {host.address: host.device for host in hosts}
        self._delayed = deque()
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="switch")
        self._thread.start()

    def add_rule(self, rule):
        self.rules.append(rule)
        return rule

    def close(self):
        self._is_closed = True
        self._thread.join()

    def _run(self):
        with selectors.DefaultSelector() as selector:
            for device in self._devices.values():
                selector.register(device, selectors.EVENT_READ)
            while not self._is_closed:
                for key, _ in selector.select(self._send_due_packets()):
                    with suppress(BlockingIOError):
                        self._forward(os.read(key.fd, 65_536))

    def _send_due_packets(self):
        """Send the delayed packets that are due, and return the seconds until the next one is."""
        while self._delayed:
            due_at, device, data = self._delayed[0]
            if (seconds := due_at - time.monotonic()) > 0:
                return seconds
            self._delayed.popleft()
            os.write(device, data)
        return _MAX_WAIT_SECONDS

    def _forward(self, data):
        packet = parse_packet(data)
        if packet is None or packet.destination not in self._devices:
            return
        addresses = {packet.source, packet.destination}
        if addresses & self.unplugged or any(rule(packet) for rule in self.rules):
            return
        device = self._devices[packet.destination]
        if addresses & self.distant:
            self._delayed.append((time.monotonic() + self.round_trip_seconds / 2, device, data))
        else:
            os.write(device, data)


class PortLimit:
    """A NAT that has a number of ports for a destination. A closed port stays taken until the test ends."""

    def __init__(self, destination, ports):
        self.connections = set()
        self.blocked = set()
        self._destination = destination
        self._ports = ports

    def __call__(self, packet):
        if packet.destination != self._destination or not packet.opens_connection:
            return False
        flow = (packet.source, packet.source_port)
        is_blocked = flow not in self.connections and len(self.connections) >= self._ports
        (self.blocked if is_blocked else self.connections).add(flow)
        return is_blocked


class Loss:
    """Drops a share of the packets to and from an address."""

    def __init__(self, address, share):
        self.dropped = 0
        self._address = address
        self._share = share
        self._random = random.Random(0)

    def __call__(self, packet):
        is_affected = self._address in (packet.source, packet.destination)
        is_dropped = is_affected and self._random.random() < self._share
        self.dropped += is_dropped
        return is_dropped


class DuringResponse:
    """Calls `action` once, when a host has been sent `size` bytes of one response. This works with TLS."""

    def __init__(self, address, size, action):
        self.triggered_at = None
        self._address = address
        self._size = size
        self._action = action
        self._bytes_by_port = Counter()

    def __call__(self, packet):
        if packet.source == self._address and packet.payload_bytes:
            self._bytes_by_port[packet.source_port] = 0
        elif packet.destination == self._address and self.triggered_at is None:
            self._bytes_by_port[packet.destination_port] += packet.payload_bytes
            if self._bytes_by_port[packet.destination_port] >= self._size:
                self._action()
                self.triggered_at = time.monotonic()
        return False
