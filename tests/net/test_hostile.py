"""Slow, endless, truncated and malformed responses all end within the timeout with a specific error."""

import time
import tracemalloc
import zlib

import pytest

from tests.support.net.sending import SHORT_TIMEOUT, only_requests, request_to
from tests.support.net.servers import OK, answers, answers_once, breaks, drips, hangs, pours, reply
from webhooks_app.net.responses import MAX_HEADER_BYTES, MAX_HEADER_VALUE_LENGTH, MAX_HEADERS

ENDLESS_HEAD = b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def post(transport, server, **changes):
    """Send a request, and check that it ends within its timeout plus an allowance for a busy machine."""
    request = request_to(server, **changes)
    started = time.monotonic()
    result = transport.post(request)
    assert time.monotonic() - started < request.total_timeout + 4
    return result


class TestSlowResponse:
    @pytest.mark.slow
    @pytest.mark.parametrize(
        "behaviour",
        [
            drips(b"HTTP/1.1 200 OK and on and on"),
            drips(b"HTTP/1.1 100 Continue\r\n\r\n"),
        ],
        ids=["status line", "interim answers"],
    )
    def test_before_the_status(self, serve, transport_to, behaviour):
        server = serve(behaviour)
        result = post(transport_to(server), server, total_timeout=SHORT_TIMEOUT)
        assert (result.error, result.detail, result.http_status) == ("timeout", "wait", None)

    @pytest.mark.slow
    def test_in_the_headers_of_a_success(self, serve, transport_to):
        server = serve(drips(b"X-A: b\r\n", first=b"HTTP/1.1 200 OK\r\n"))
        result = post(transport_to(server), server, total_timeout=SHORT_TIMEOUT)
        assert (result.error, result.http_status, result.detail) == ("", 200, "body_timeout")

    @pytest.mark.slow
    def test_in_the_body_of_a_success(self, serve, transport_to):
        server = serve(drips(b"x", first=ENDLESS_HEAD + b"x"))
        result = post(transport_to(server), server, total_timeout=SHORT_TIMEOUT)
        assert (result.error, result.http_status, result.detail) == ("", 200, "body_timeout")
        assert not result.body_complete
        assert 0 < len(result.body) < 100

    def test_body_has_a_shorter_timeout(self, serve, transport_to):
        server = serve(drips(b"x", first=ENDLESS_HEAD))
        result = transport_to(server, body_timeout=0.2).post(request_to(server))
        assert result.ok
        assert result.duration_ms < 10_000

    def test_in_the_body_of_a_failure(self, serve, transport_to):
        server = serve(
            drips(b"x", first=b"HTTP/1.1 503 Busy\r\nRetry-After: 7\r\nContent-Length: 999\r\n\r\n")
        )
        result = post(transport_to(server, body_timeout=0.3), server)
        assert (result.error, result.http_status, result.header("retry-after")) == ("status_5xx", 503, "7")

    @pytest.mark.slow
    def test_no_response(self, serve, transport_to):
        server = serve(hangs)
        result = post(transport_to(server), server, total_timeout=SHORT_TIMEOUT)
        assert (result.error, result.detail) == ("timeout", "wait")

    @pytest.mark.slow
    def test_a_receiver_that_never_reads(self, serve, transport_to):
        server = serve(lambda connection: connection.pause(60), receive_buffer=4096)
        result = post(transport_to(server), server, body=b"x" * 8_000_000, total_timeout=SHORT_TIMEOUT)
        assert (result.error, result.detail) == ("timeout", "send")


class TestOversizedResponse:
    @pytest.mark.parametrize(
        ("head", "block"),
        [
            (ENDLESS_HEAD, b"x" * 65536),
            (CHUNKED, b"10000\r\n" + b"c" * 65536 + b"\r\n"),
            (b"HTTP/1.1 200 OK\r\n\r\n", b"x" * 65536),
        ],
        ids=["length", "chunks", "until closed"],
    )
    def test_endless_body(self, serve, transport_to, head, block):
        server = serve(pours(head, block))
        transport = transport_to(server)
        result = post(transport, server, reply_bytes=5000)
        assert (result.error, result.http_status) == ("", 200)
        assert (len(result.body), result.body_complete) == (5000, False)
        post(transport, server)
        assert server.connections == 2

    @pytest.mark.parametrize(
        ("head", "block"),
        [
            (b"HTTP/1.1 200 OK\r\n", b"X-A: " + b"a" * 1000 + b"\r\n"),
            (b"HTTP/1.1 200 OK\r\nX-A: ", b"a" * 65536),
            (b"HTTP/1.1 ", b"a" * 65536),
            (b"", b"HTTP/1.1 100 Continue\r\n\r\n" * 100),
            (b"", b"\x00" * 65536),
        ],
        ids=["headers", "header line", "status line", "interim answers", "zeros"],
    )
    def test_endless_headers(self, serve, transport_to, head, block):
        server = serve(pours(head, block))
        result = post(transport_to(server), server)
        assert (result.error, result.http_status) == ("invalid_response", None)
        assert result.detail in {"too_large", "too_many_headers", "line_too_long", "bad_status"}

    def test_endless_chunk_extension_after_a_success(self, serve, transport_to):
        server = serve(pours(CHUNKED + b"5;", b"e" * 65536))
        result = post(transport_to(server, body_timeout=0.3), server)
        assert (result.error, result.body) == ("", b"")
        assert result.detail.startswith("body_")

    @pytest.mark.parametrize(
        ("head", "block"),
        [(CHUNKED, b"1\r\nx\r\n"), (b"HTTP/1.1 103 Early Hints\r\n", b"a\n")],
        ids=["chunks", "lines of an interim answer"],
    )
    @only_requests
    def test_highly_fragmented_response_is_aborted(self, serve, transport_to, head, block):
        """Every fragment costs CPU time. Without a limit, these take 30 ms, or 700 ms over TLS."""
        server = serve(answers(head + block * 20_000))
        result = post(transport_to(server), server, reply_bytes=65_536)
        assert "too_large" in result.detail
        assert len(result.body) <= 1_024

    @pytest.mark.parametrize(
        ("reply", "error"),
        [
            (b"HTTP/1.1 100 Continue\r\n\r\n" * 5_000 + b"HTTP/1.1 200 OK\r\n\r\n", "invalid_response"),
            (CHUNKED + b"0\r\n" + b"a\n" * 50_000 + b"\r\n", ""),
        ],
        ids=["interim answers", "trailers"],
    )
    @only_requests
    def test_response_with_thousands_of_lines_is_aborted(self, serve, transport_to, reply, error):
        result = post(transport_to(server := serve(answers(reply))), server)
        assert result.error == error
        # Newer Python versions have their own limits on these lines, which are reached first.
        assert result.detail.removeprefix("body_") in ("too_large", "too_many_headers")

    def test_bare_carriage_return_does_not_start_a_header(self, serve, transport_to):
        """If the parser treated a bare CR as a line break, one response could have 40,000 headers."""
        head = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX-A: a" + b"\rb:c" * 25_000 + b"\r\n"
        lines = [head[:60_000] + b"\r\n", b"X-B: b\r\n\r\n"]
        result = post(transport_to(server := serve(answers(b"".join(lines)))), server)
        assert result.ok
        assert {name for name, _ in result.headers} <= {"Content-Length", "X-A", "X-B"}

    def test_memory_stays_flat(self, serve, transport_to):
        server = serve(pours(CHUNKED, b"10000\r\n" + b"c" * 65536 + b"\r\n"))
        transport = transport_to(server)
        transport.post(request_to(server))
        tracemalloc.start()
        try:
            transport.post(request_to(server, reply_bytes=65_536))
            assert tracemalloc.get_traced_memory()[1] < 2_000_000
        finally:
            tracemalloc.stop()

    def test_compression_bomb_is_not_decompressed(self, serve, transport_to):
        packer = zlib.compressobj(9, zlib.DEFLATED, 31)
        bomb = b"".join(packer.compress(b"\0" * (1 << 20)) for _ in range(32)) + packer.flush()
        server = serve(answers(reply("200 OK", bomb, "Content-Encoding: gzip")))
        result = post(transport_to(server), server)
        assert result.ok
        assert result.body == bomb[:4096]

    def test_invalid_gzip_is_not_an_error(self, serve, transport_to):
        server = serve(answers(reply("200 OK", b"plain text", "Content-Encoding: gzip")))
        result = post(transport_to(server), server)
        assert (result.error, result.body, result.detail) == ("", b"plain text", "")


class TestDisconnect:
    @pytest.mark.parametrize(
        ("partial", "reset", "detail"),
        [
            (b"", False, "closed"),
            (b"", True, "reset"),
            (b"HTTP/1.1 103 Early Hints\r\nX-A:", True, "reset"),
        ],
    )
    def test_before_the_status(self, serve, transport_to, partial, reset, detail):
        server = serve(breaks(partial, reset=reset))
        result = post(transport_to(server), server)
        assert (result.error, result.detail, result.http_status) == ("reset", detail, None)
        assert (server.connections, len(server.requests)) == (1, 1)

    @pytest.mark.parametrize("reset", [False, True])
    @pytest.mark.parametrize(("status", "error"), [(200, ""), (429, "status_4xx"), (500, "status_5xx")])
    def test_within_the_headers(self, serve, transport_to, status, error, reset):
        server = serve(breaks(f"HTTP/1.1 {status} Status\r\nX-A: a\r\nX-B:".encode(), reset=reset))
        result = post(transport_to(server), server)
        assert (result.error, result.http_status) == (error, status)
        assert len(server.requests) == 1

    def test_before_the_request_is_read(self, serve, transport_to):
        server = serve(lambda connection: connection.reset())
        result = post(transport_to(server), server, body=b"x" * 1_000_000)
        assert result.error in {"reset", "connect"}
        assert server.connections == 1

    @pytest.mark.parametrize(
        ("partial", "detail"),
        [
            (b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\nhello", "body_incomplete"),
            (CHUNKED + b"5\r\nhello\r\n", "body_incomplete"),
            (CHUNKED + b"5\r\nhello\r\nnonsense\r\n", "body_incomplete"),
        ],
    )
    def test_a_broken_body_after_success(self, serve, transport_to, partial, detail):
        server = serve(answers_once(partial))
        result = post(transport_to(server), server)
        assert (result.error, result.http_status, result.detail) == ("", 200, detail)
        assert (result.body, result.body_complete) == (b"hello", False)

    def test_reset_after_success(self, serve, transport_to):
        server = serve(breaks(b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n", reset=True))
        result = post(transport_to(server), server)
        assert (result.error, result.http_status) in {("", 200), ("reset", None)}

    def test_connection_refused(self, serve, transport_to):
        server = serve(hangs)
        server.close()
        result = post(transport_to(server), server)
        assert (result.error, result.detail, result.target_ip) == ("connect", "refused", None)


class TestMalformedResponse:
    @pytest.mark.parametrize(
        "response",
        [
            b"SSH-2.0-OpenSSH_9.6\r\n",
            b"just a text\r\n",
            b"\r\n",
            b"HTTP/1.1 0200 OK\r\n\r\n",
            b"HTTP/1.1 +200 OK\r\n\r\n",
            b"HTTP/1.1 20 OK\r\n\r\n",
            b"HTTP/1.1 099 OK\r\n\r\n",
            b"HTTP/1.1 OK 200\r\n\r\n",
            b"HTTP/2.0 200 OK\r\n\r\n",
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            b"\x00\x00\x12\x04\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x80\r\n",
            bytes((i * 7 + 13) % 256 for i in range(512)),
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 0200 OK\r\n\r\n",
        ],
    )
    def test_no_status(self, serve, transport_to, response):
        server = serve(answers_once(response))
        result = post(transport_to(server), server)
        assert (result.error, result.detail, result.http_status) == ("invalid_response", "bad_status", None)

    @pytest.mark.parametrize("status", [101, 600, 999])
    def test_invalid_status(self, serve, transport_to, status):
        server = serve(answers(reply(f"{status} Odd", b""), OK))
        transport = transport_to(server, body_timeout=0.3)  # libcurl waits for more data after a 101.
        result = post(transport, server)
        assert (result.error, result.http_status) == ("invalid_response", status)
        assert post(transport, server).ok == (status >= 600)

    @pytest.mark.parametrize(
        "response",
        [
            b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\nok",
            b"HTTP/1.1 200\r\nContent-Length: 2\r\n\r\nok",
            b"HTTP/1.1 200 OK\nContent-Length: 2\n\nok",
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
            b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
            b"HTTP/1.1 102 x\r\n\r\nHTTP/1.1 103 x\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;x=y\r\nok\r\n0\r\nX-T: 1\r\n\r\n",
        ],
    )
    def test_unusual_but_unambiguous_response(self, serve, transport_to, response):
        server = serve(answers_once(response))
        result = post(transport_to(server), server)
        assert (result.error, result.http_status, result.body, result.body_complete) == ("", 200, b"ok", True)

    @pytest.mark.parametrize(
        "row",
        ["Content-Length: -5", "Content-Length: x", "Content-Length: 2, 3", "X-A: a\x00b", "not a header"],
    )
    def test_malformed_header_does_not_change_the_outcome(self, serve, transport_to, row):
        """The transports parse it differently, but the receiver has accepted the event in either case."""
        server = serve(answers_once(f"HTTP/1.1 200 OK\r\n{row}\r\n\r\nok".encode()))
        result = post(transport_to(server), server)
        assert (result.error, result.http_status) == ("", 200)

    @pytest.mark.parametrize("status", ["204 No Content", "304 Not Modified"])
    def test_bodyless_status_ignores_framing_headers(self, serve, transport_to, status):
        server = serve(answers(f"HTTP/1.1 {status}\r\nTransfer-Encoding: chunked\r\n\r\n".encode()))
        transport = transport_to(server)
        for _ in range(2):
            result = post(transport, server)
            assert (result.http_status, result.body, result.body_complete) == (int(status[:3]), b"", True)
            assert result.duration_ms < 10_000


class TestResponseHeaders:
    @pytest.mark.parametrize(
        ("rows", "detail"),
        [
            ([f"X-{n}: v" for n in range(120)], "too_many_headers"),
            (["X-A: " + "a" * 70_000], "line_too_long"),
        ],
    )
    def test_oversized_headers(self, serve, transport_to, rows, detail):
        server = serve(answers(reply("200 OK", b"ok", *rows)))
        result = post(transport_to(server), server)
        assert (result.error, result.detail) == ("invalid_response", detail)

    def test_bytes_in_retry_after(self, serve, transport_to):
        server = serve(answers(reply("429 Slow", b"", "Retry-After: \xff\xfe", "X-A: a\x01b\x7f\x85c")))
        result = post(transport_to(server), server)
        assert (result.error, result.http_status) == ("status_4xx", 429)
        assert result.header("retry-after") == "\xff\xfe"
        assert result.header("x-a") == "a\ufffdb\ufffd\ufffdc"

    def test_header_count_is_capped_but_priority_headers_are_kept(self, serve, transport_to):
        rows = [f"X-{n}: v" for n in range(90)]
        server = serve(answers(reply("429 Slow", b"", *rows, "Retry-After: 5", "webhook-delivery: disable")))
        result = post(transport_to(server), server)
        assert len(result.headers) == MAX_HEADERS
        assert (result.header("Retry-After"), result.header("Webhook-Delivery")) == ("5", "disable")

    def test_long_values_are_capped(self, serve, transport_to):
        rows = [f"X-{n}: " + "v" * 2000 for n in range(20)]
        server = serve(answers(reply("429 Slow", b"", *rows, "Retry-After: 5")))
        result = post(transport_to(server), server)
        assert max(len(value) for _, value in result.headers) == MAX_HEADER_VALUE_LENGTH
        assert sum(len(name) + len(value) for name, value in result.headers) <= MAX_HEADER_BYTES
        assert len(result.headers) == 3
        assert result.header("retry-after") == "5"


def test_truncated_response_does_not_affect_the_next_request(serve, transport_to):
    """The rest of the body is in the reader's buffer already, so the socket looks idle."""
    server = serve(answers(reply(body=b"x" * 5000)))
    transport = transport_to(server)
    for _ in range(2):
        assert post(transport, server, reply_bytes=4096).body == b"x" * 4096
    assert server.connections == 2


def test_body_limit_of_zero(serve, transport_to):
    server = serve(answers(reply(body=b"")))
    transport = transport_to(server)
    for _ in range(2):
        result = post(transport, server, reply_bytes=0)
        assert (result.error, result.body) == ("", b"")


@pytest.mark.parametrize("kept", [0, 1, 2, 3])
def test_body_is_truncated_at_the_requested_size(serve, transport_to, kept):
    server = serve(answers(OK))
    result = post(transport_to(server), server, reply_bytes=kept)
    assert (result.body, result.body_complete) == (b"ok"[:kept], kept >= 2)
