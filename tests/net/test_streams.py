"""A broker connection that runs out of time names the step that used the time."""

import socket
import time
from collections.abc import Iterator

import pytest

from tests.support.net.names import NameServer, name_server
from tests.support.net.sending import LOOPBACK
from webhooks_app.core.addresses.ssrf import Rules, Target
from webhooks_app.net.guard import ResolutionError
from webhooks_app.net.request import NetOptions
from webhooks_app.net.responses import classify_network_error
from webhooks_app.net.streams import build_budget, connect


@pytest.fixture(autouse=True)
def dns() -> Iterator[NameServer]:
    """Override the fake resolver fixture."""
    with name_server() as server:
        yield server


def fail_to_connect(host, *, used, left, step_timeout=60.0):
    """Return the failure of a TLS connection to a server that never responds, in a batch under way."""
    options = NetOptions(
        rules=Rules(allow_networks=LOOPBACK),
        static_hosts=(("static.example.com", ("127.0.0.1",)),),
        dns_timeout=step_timeout,
    )
    until = time.monotonic() + used + left
    budget = build_budget(options, until=until, connect_timeout=step_timeout, owner="tenant:a")
    budget.started -= used
    budget.deadline -= used
    with socket.create_server(("127.0.0.1", 0)) as listener:
        target = Target("https", host, listener.getsockname()[1], "/")
        with pytest.raises((OSError, ResolutionError)) as caught:
            connect(target, budget, is_encrypted=True)
    return classify_network_error(caught.value, budget)


@pytest.mark.parametrize("host", ["silent.example.com", "static.example.com"])
@pytest.mark.parametrize("left", [-0.1, 0.0, 0.001, 0.1])
def test_connection_at_the_end_of_a_batch_is_not_blamed_for_the_timeout(host, left):
    assert fail_to_connect(host, used=15, left=left) == ("timeout", "wait")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "expected"),
    [("silent.example.com", ("dns", "dns_timeout")), ("static.example.com", ("tls", "tls_timeout"))],
)
@pytest.mark.parametrize(
    "times",
    [{"used": 0, "left": 2}, {"used": 600, "left": 60, "step_timeout": 1}],
    ids=["used the batch's time", "reached its own limit"],
)
def test_step_that_hangs_is_named(host, expected, times):
    assert fail_to_connect(host, **times) == expected


def test_other_errors_at_the_end_of_a_batch_are_kept():
    assert fail_to_connect("unknown.example.com", used=600, left=60) == ("dns", "not_found")
