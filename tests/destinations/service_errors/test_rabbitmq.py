"""AMQP reply codes from a mock. The tests with a real server cover `nack` and a canceled consumer."""

import struct

import pytest

from webhooks_app.core.errors.services.rabbitmq import ERRORS

from .support import check, parse_cases, read_error, scripted, send_one

CASES = parse_cases("""
    producer payload_too_large      | 406 | PRECONDITION_FAILED - message size 9 is larger than max size 8
    owner unavailable               | 406 | PRECONDITION_FAILED - invalid message
    owner unauthorized              | 403 | ACCESS_REFUSED - Login was refused
    owner unauthorized              | 530 | NOT_ALLOWED - access to vhost 'a' refused for user 'b'
    owner throttled connections     | 530 | refused for user 'b': user connection limit (5) is reached
    owner target_missing            | 530 | NOT_ALLOWED - vhost a not found
    owner target_missing            | 404 | NOT_FOUND - no exchange 'a'
    owner unavailable queue_down    | 404 | NOT_FOUND - home node 'n' of queue 'a' is down or inaccessible
    owner target_missing            | 312
    owner unavailable               | 311 313 402 405 506 540 541 599
    operator unavailable            | 501 502 503 504 505
    nobody unavailable              | 320
""")


def closing_with(case):
    def converse(stream, write):
        stream.read(8)
        text = case.message.encode()
        method = struct.pack(f"!HHHB{len(text)}sHH", 10, 50, int(case.code), len(text), text, 0, 0)
        write(struct.pack("!BHI", 1, 0, len(method)) + method + b"\xce")
        stream.read()

    return scripted(converse)


def test_every_row_has_a_case():
    untested = set(ERRORS) - {ERRORS.find(case.code, case.message) for case in CASES}
    assert {row.code for row in untested} == {"nack", "consumer_cancelled"}


@pytest.mark.parametrize("case", CASES, ids=str)
def test_sending(case):
    with closing_with(case) as port:
        url = f"amqp://localhost:{port}/?queue=a"
        check(case, send_one(url), url)


@pytest.mark.slow
@pytest.mark.django_db
def test_reading():
    for case in CASES:
        with closing_with(case) as port:
            error = read_error(f"amqp://localhost:{port}/?queue=a")
        assert error == ("target_missing" if case.detail == "404" else f"{case.error} {case.detail}")
