"""Request parsing and statistics in the benchmark receiver."""

import asyncio
from datetime import UTC, datetime

import pytest
from standardwebhooks import Webhook

from bench.receiver import Connection, Group, Statistics, percentile
from bench.systems.signatures import SECRET
from bench.workload import Customer

REQUEST = b"POST /fast/0/ HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n" + b'{"t":1.25}'


class Transport:
    """A fake transport that records written data."""

    def __init__(self) -> None:
        self.written = b""

    def write(self, data: bytes) -> None:
        self.written += data

    def is_closing(self) -> bool:
        return False


@pytest.fixture
def statistics() -> Statistics:
    return Statistics()


def _connected(statistics: Statistics) -> tuple[Connection, Transport]:
    connection, transport = Connection(statistics), Transport()
    connection.connection_made(transport)  # type: ignore[arg-type]
    return connection, transport


@pytest.mark.parametrize("cut", [1, 20, len(REQUEST) - 11, len(REQUEST) - 1])
def test_request_split_across_two_chunks_counts_once(statistics: Statistics, cut: int):
    connection, transport = _connected(statistics)
    connection.data_received(REQUEST[:cut])
    assert statistics.handle_control("count") == 0
    connection.data_received(REQUEST[cut:])
    assert statistics.handle_control("count") == 1
    assert transport.written.count(b"200 OK") == 1


def test_two_requests_in_one_chunk_count_twice(statistics: Statistics):
    connection, transport = _connected(statistics)
    connection.data_received(REQUEST * 2)
    assert statistics.groups["fast"].count == 2
    assert statistics.groups["fast"].open == 0
    assert transport.written.count(b"200 OK") == 2


def test_the_latency_is_taken_from_the_body(statistics: Statistics):
    statistics.record("fast", b'{"data":{"t":7.5,"x":1}}', 7.75)
    statistics.record("fast", b'{"data":{}}', 9.0)
    stats = statistics.groups["fast"].stats()
    assert (stats["count"], stats["timed"], stats["p50_ms"], stats["last_at"]) == (2, 1, 250.0, 9.0)


def test_reset_clears_statistics(statistics: Statistics):
    statistics.record("fast", b"", 1.0)
    connection, transport = _connected(statistics)
    connection.data_received(b"GET /-/reset HTTP/1.1\r\n\r\n")
    assert transport.written.endswith(b"\r\n\r\n{}")
    assert statistics.handle_control("count") == 0


@pytest.mark.parametrize(
    ("share", "expected"), [(0, 1.0), (50, 50.0), (95, 95.0), (99, 99.0), (99.5, 100.0), (100, 100.0)]
)
def test_percentiles_are_nearest_ranks(share: float, expected: float):
    assert percentile([float(number) for number in range(1, 101)], share) == expected


def test_without_latencies_there_are_no_percentiles():
    assert percentile([], 50) == 0.0
    assert "p50_ms" not in Group().stats()


@pytest.mark.parametrize("prefix", ["Webhook", "Svix"])
def test_only_correctly_signed_events_count_as_arrived(statistics: Statistics, prefix: str):
    connection, _ = _connected(statistics)
    now = datetime.now(UTC)
    for body, signed_body in [('{"t":1.5}', '{"t":1.5}'), ('{"t":2.5}', "{}"), ('{"t":1.5}', '{"t":1.5}')]:
        lines = [
            "POST /fast/0/?keep=1 HTTP/1.1",
            f"Content-Length: {len(body)}",
            f"{prefix}-Id: a",
            f"{prefix}-Timestamp: {int(now.timestamp())}",
            f"{prefix}-Signature: {Webhook(SECRET).sign('a', now, signed_body)}",
        ]
        connection.data_received("\r\n".join([*lines, "", body]).encode())
    connection.data_received(REQUEST.replace(b"/0/", b"/0/?keep=1"))
    first_arrival = statistics.groups["fast"].unverified[0][0]
    assert statistics.handle_control("verified:fast") == [(1.5, first_arrival)]


def test_pool_queues_the_requests_that_find_no_free_worker(statistics: Statistics):
    delays = [
        statistics.record("pool", b"", now).plan_delay(1000, {"workers": "2"}, b"")
        for now in (0.0, 0.0, 0.0, 0.5, 0.5, 10.0)
    ]
    assert delays == [1.0, 1.0, 2.0, 1.5, 2.5, 1.0]


def test_mixed_response_times_cover_their_range(statistics: Statistics):
    delays = [
        statistics.record("mixed", b"", 0.0).plan_delay(1000, {"max_ms": "3000"}, b"") for _ in range(100)
    ]
    assert 1 <= min(delays) < 1.2
    assert 2.8 < max(delays) <= 3


def test_pool_keeps_working_for_a_sender_that_has_disconnected(statistics: Statistics):
    url = Customer("t1", "pool", 60_000, workers=1).get_url(443)
    request = REQUEST.replace(b"/fast/0/", url.partition(":443")[2].encode())

    async def send_and_disconnect():
        connection, _ = _connected(statistics)
        connection.data_received(request)
        connection.connection_lost(None)

    for _ in range(2):
        asyncio.run(send_and_disconnect())
    abandoned, retry = statistics.handle_control("jobs:pool")
    assert abandoned.emitted_at == retry.emitted_at == 1.25
    assert retry.started_at == abandoned.finished_at == abandoned.arrived_at + 60
