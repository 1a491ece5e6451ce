"""A receiver that echoes its request must not reveal the endpoint's secret headers.

A user who can edit the endpoint controls its other headers and limits, and so where a response is truncated.
"""

import json

import pytest

from tests.support.net.sending import request_to
from tests.support.net.servers import OK, Connection, answers, reply
from webhooks_app.core.text.untrusted import MAX_SEARCH_BYTES, REDACTED_RESPONSE

TOKEN = "Tk9+x7/Qz81=="
SECRET = f"Bearer {TOKEN}"
NOTE = REDACTED_RESPONSE.encode()


def echoes(connection: Connection) -> None:
    """Echo the request headers, with PHP's JSON escaping."""
    while True:
        connection.read()
        head = connection.server.requests[-1][0].decode()
        connection.write(reply("200 OK", json.dumps({"request": head}).replace("/", "\\/").encode()))


def stored_response(result):
    """Return everything that is stored about the response body."""
    return result.error, result.detail, result.body, result.body_complete


def test_stored_response_does_not_depend_on_padding_or_guesses(serve, transport_to):
    server = serve(echoes)
    transport = transport_to(server)
    found = set()
    for padding in range(1, 40):
        for guess in ("Bearer Tk9", "Bearer Tkx", "x" * 60):
            headers = (("X-Padding", "x" * padding), ("Authorization", SECRET), ("X-Guess", guess))
            request = request_to(server, headers=headers, secrets=(SECRET, guess), reply_bytes=100)
            found.add(stored_response(transport.post(request)))
    assert found == {("", "", NOTE[:100], False)}


@pytest.mark.parametrize("reads", ["to a limit of time", "to a limit of bytes", "to its end", "too much"])
def test_incomplete_body_is_not_stored(serve, transport_to, reads):
    """A truncated body could end with the first half of a secret."""
    half = f"you sent Bearer {TOKEN[:6]}".encode()
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 90000\r\n\r\n"
    options = {}

    def behave(connection: Connection) -> None:
        connection.read()
        connection.write(head + half)
        if reads == "to a limit of time":
            connection.until_closed()
        if reads != "to its end":
            connection.write(b"x" * 89_000)

    if reads == "to a limit of bytes":
        options["max_response_bytes"] = 20_000
    if reads == "to a limit of time":
        options["body_timeout"] = 0.3
    server = serve(behave)
    request = request_to(server, secrets=(SECRET,))
    result = transport_to(server, **options).post(request)
    assert stored_response(result) == ("", "", NOTE, False)
    assert result.http_status == 200


def test_unsearchable_body_is_not_stored(serve, transport_to):
    server = serve(answers(reply("200 OK", b"\x1f\x8b packed", "Content-Encoding: gzip")))
    assert transport_to(server).post(request_to(server, secrets=(SECRET,))).body == NOTE


@pytest.mark.parametrize("charset", ["utf-16", "utf-32-be", "cp037", "IBM500", "utf-7", "shift_jis"])
def test_body_is_searched_after_it_is_decoded(serve, transport_to, charset):
    secret = "Tk9~x7~Qz81"
    echo, harmless = (f"You sent {text}.".encode(charset) for text in (secret, "nothing"))
    header = f"Content-Type: text/plain; charset={charset}"
    server = serve(answers(reply("400 Bad", echo, header), reply("400 Bad", harmless, header)))
    transport = transport_to(server)
    request = request_to(server, secrets=(secret,))
    assert [transport.post(request).body for _ in range(2)] == [NOTE, harmless]


@pytest.mark.parametrize("charset", ["utf-16", "cp037", "hex", "rot13", "zlib", "idna", "unicode_escape"])
def test_wrong_charset_does_not_hide_a_secret(serve, transport_to, charset):
    server = serve(answers(reply("400 Bad", SECRET.encode(), f"Content-Type: text/plain; charset={charset}")))
    assert transport_to(server).post(request_to(server, secrets=(SECRET,))).body == NOTE


def test_only_priority_headers_are_stored_if_too_large_to_search(serve, transport_to):
    """Searching twenty long headers for twenty secrets would block other requests for seconds."""
    secrets = tuple("a" * 4_000 + f"b{n}" for n in range(20))
    long = [f"X-{n}: {'a' * 6_000}" for n in range(9)]
    server = serve(
        answers(reply("503 Busy", b"a" * 20_000, *long, "Retry-After: 7", f"Webhook-Delivery: {secrets[3]}"))
    )
    result = transport_to(server).post(request_to(server, secrets=secrets))
    assert (result.headers, result.body) == ((("Retry-After", "7"),), NOTE)


def test_body_without_secrets_is_stored(serve, transport_to):
    long = b"x" * (MAX_SEARCH_BYTES - 1)
    server = serve(answers(OK, reply("500 Oops", long), reply("204 No Content", b"")))
    transport = transport_to(server)
    request = request_to(server, secrets=(SECRET,))
    assert [transport.post(request).body for _ in range(3)] == [b"ok", long[:4096], b""]
    assert server.connections == 1


def test_headers_that_contain_a_secret_are_redacted(serve, transport_to):
    rows = [f"X-Echo: {SECRET}", "X-Escaped: " + TOKEN.replace("/", "%2F"), "X-Long: " + "x" * 600 + TOKEN]
    server = serve(answers(reply("200 OK", b"ok", *rows, "X-Plain: Tk9")))
    result = transport_to(server).post(request_to(server, secrets=(SECRET,)))
    assert {result.header(name) for name in ("x-echo", "x-escaped", "x-long")} == {REDACTED_RESPONSE}
    assert (result.header("x-plain"), result.body) == ("Tk9", b"ok")
