"""Redis errors from a mock, with the messages of Valkey's source code."""

from contextlib import contextmanager

import pytest

from webhooks_app.core.errors.services.redis import ERRORS

from .support import check, parse_cases, read_error, scripted, send_one

OK = b"+OK\r\n"
CASES = parse_cases("""
    owner unauthorized NOAUTH       | NOAUTH WRONGPASS | Authentication required.
    owner unauthorized NOAUTH       | ERR | Protocol error: unauthenticated multibulk length
    owner unauthorized              | NOPERM DENIED | no
    owner target_missing            | WRONGTYPE | Operation against a key holding the wrong kind of value
    owner target_missing db         | ERR | DB index is out of range
    owner throttled                 | OOM | command not allowed when used memory > 'maxmemory'.
    owner throttled connections     | ERR | max number of clients reached
    owner unavailable               | ERR | unknown command 'XADD'
    owner unavailable               | MISCONF NOREPLICAS READONLY REDIRECT BUSY CLUSTERDOWN NEWCODE | text
    owner unavailable CLUSTERDOWN   | MASTERDOWN | Link with MASTER is down
    nobody unavailable              | LOADING TRYAGAIN NOGROUP UNBLOCKED | text
    nobody unavailable              | MOVED | 1 :PORT
""")


@contextmanager
def failing(command, response):
    """Return a server that gives one response to a command, and accepts the other commands."""
    ports = []

    def converse(stream, write):
        while line := stream.readline():
            words = [stream.read(int(stream.readline()[1:]) + 2)[:-2] for _ in range(int(line[1:]))]
            if words[0] == command:
                write(f"-{response}\r\n".replace("PORT", str(ports[0])).encode())
            else:
                write(
                    {b"XADD": b"$3\r\n1-1\r\n", b"XPENDING": b"*0\r\n", b"XINFO": b"*0\r\n"}.get(words[0], OK)
                )

    with scripted(converse) as port:
        ports.append(port)
        yield f"redis://localhost:{port}/orders"


def test_every_row_has_a_case():
    """`test_reading` covers ASK, and a real server covers the size limit."""
    untested = set(ERRORS) - {ERRORS.find(case.code, case.message) for case in CASES}
    assert {row.code for row in untested} == {"ASK", "proto-max-bulk-len"}


@pytest.mark.parametrize("case", CASES, ids=str)
def test_sending(case):
    with failing(b"XADD", f"{case.code} {case.message}") as url:
        check(case, send_one(url), url)


@pytest.mark.slow
@pytest.mark.django_db
def test_reading():
    for case in [*CASES, *parse_cases("nobody unavailable | ASK | 1 :PORT")]:
        with failing(b"XREADGROUP", f"{case.code} {case.message}") as url:
            assert read_error(url) == f"{case.error} {case.detail}"


def test_failed_wait_keeps_its_code():
    with failing(b"WAIT", "ERR unknown command 'WAIT'") as url:
        result = send_one(f"{url}?replicas=1")
    assert (result.error, result.detail) == ("unavailable", "ERR")
