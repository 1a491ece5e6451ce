"""A worker stays within a receiver's ordinary limit on each client's connections."""

import pytest

from scripts.servers.web import HAProxy
from tests.support.net.receiver import Receiver, Reply
from tests.support.pipeline.driving import committed

from .site import Case, for_each

pytestmark = [committed, pytest.mark.pg, pytest.mark.parametrize("transport", ["curl"])]

TRACKING = "\nstick-table type ip size 10 store conn_cur\ntcp-request connection track-sc0 src\n"


def limit_to_ten(name, action):
    return Case(name, HAProxy, f"{TRACKING}{action} if {{ sc_conn_cur(0) gt 10 }}", max_in_flight=100)


@for_each(
    limit_to_ten("status", "http-request deny deny_status 429"),
    limit_to_ten("closed after the handshake", "tcp-request session reject"),
    limit_to_ten("rejected before the handshake", "tcp-request connection reject"),
)
def test_burst_fails_no_attempt(start_site, case):
    with Receiver() as upstream:
        upstream.on("hooks", Reply(delay=0.2))
        site = start_site(case, upstream)
        for count in (1, 1, 1, 60, 1, 1):
            site.send(count)
        assert site.count_outcomes() == {200: 65}
        site.compare_with_log()
