"""Expectations for a service's errors, and a mock server that follows a script."""

import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from tests.support.brokers.conformance import Conformance, event, send
from tests.support.brokers.reading import OPERATOR
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.retries.policies import STANDARD
from webhooks_app.core.retries.retry import Verdict, classify_result
from webhooks_app.core.states import AttemptResult
from webhooks_app.topics.claims import claim_subscription
from webhooks_app.topics.reading import read_topic
from webhooks_app.topics.subscriptions import create_subscription


class Case(NamedTuple):
    """A service's code and message, with the expected result. `who` is the party that must fix the error."""

    code: str
    message: str
    error: str
    detail: str
    who: str


def parse_cases(text: str) -> list[Case]:
    """Parse lines of the form `who error [detail] | codes [| message]`."""
    cases = []
    for line in text.strip().splitlines():
        expected, codes, *message = (part.strip() for part in line.split("|"))
        who, error, *detail = expected.split()
        cases += [Case(code, "".join(message), error, "".join(detail) or code, who) for code in codes.split()]
    return cases


def check(case: Case, result: AttemptResult, url: str) -> None:
    """Check what is recorded, whether the delivery is retried, and who is asked to act."""
    cause = explain_failure(result, url=url)
    assert cause is not None, case
    is_retried = classify_result(result, STANDARD) is Verdict.RETRY
    if cause.fixed_by == "sender":
        who = "operator" if is_retried else "producer"
    else:
        who = "nobody" if "passes without any action" in cause.fix else "owner"
    found = case._replace(error=result.error, detail=result.detail, who=who)
    assert found == case, found
    assert is_retried == (case.who != "producer"), case


def send_one(url: str, **values: Any) -> AttemptResult:
    """Send an event and return its result."""
    (sent,) = send(Conformance().config(url, **values), [event(1)])
    return sent.result


def read_error(url: str, **values: Any) -> str:
    """Read a new subscription until it fails, or three times. Return its error."""
    subscription = create_subscription(OPERATOR, url=url, **{"start": "earliest", **values})
    stops = iter([False] * 3)
    read_topic("default", claim_subscription("default"), stopping=lambda: next(stops, True), sleep=bool)
    subscription.refresh_from_db()
    error = subscription.error
    subscription.delete()
    return error


@contextmanager
def scripted(converse: Callable[[Any, Callable[[bytes], Any]], None]) -> Iterator[int]:
    """Call `converse(stream, write)` for each connection to the yielded port."""
    connections = []

    class Handler(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            connections.append(self.connection)
            with suppress(ConnectionError):
                converse(self.rfile, self.wfile.write)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            thread.join()
            # The next mock can get the same port. A pooled connection would then still reach this script.
            for connection in connections:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
