"""The app works with the pycurl that a project has pinned."""

import os
from contextlib import closing

import pycurl
import pytest

from tests.support.net.sending import HOST, LOOPBACK, SHORT_TIMEOUT, request_to
from tests.support.net.servers import OK, answers, answers_once
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.net import curl
from webhooks_app.net.request import NetOptions
from webhooks_app.net.transport import get_curl_problem, uses_curl


def test_pycurl_without_a_required_option_is_not_used(monkeypatch):
    monkeypatch.delattr(pycurl, "ACTIVESOCKET")
    assert "7.48 or newer" in get_curl_problem.__wrapped__()


def test_older_libcurl_is_not_used_with_a_certificate_directory(monkeypatch, tmp_path):
    installed = pycurl.version_info()
    monkeypatch.setattr(pycurl, "version_info", lambda: (installed[0], "8.21.0", 0x08_15_00, *installed[3:]))
    assert uses_curl(NetOptions(rules=Rules(), transport="auto"))
    assert not uses_curl(NetOptions(rules=Rules(), transport="auto", ca_bundle=str(tmp_path)))


@pytest.mark.parametrize("transport_to", ["curl"], indirect=True)
def test_connections_are_reused_and_closed_without_the_close_callback(monkeypatch, serve, transport_to):
    monkeypatch.setattr(curl, "USE_CLOSE_CALLBACK", False)
    keeping = serve(answers(OK))
    ending = serve(answers_once(OK))
    transport = transport_to(keeping, ending)
    open_files = len(os.listdir("/proc/self/fd"))
    assert all(transport.post(request_to(server)).ok for server in [keeping, ending] * 40)
    assert (keeping.connections, len(ending.requests)) == (1, 40)
    assert len(os.listdir("/proc/self/fd")) < open_files + 20


@pytest.mark.slow
@pytest.mark.parametrize("has_close_callback", [True, False])
def test_timeout_over_http1_leaves_the_other_connections(monkeypatch, serve, authority, has_close_callback):
    monkeypatch.setattr(curl, "USE_CLOSE_CALLBACK", has_close_callback and curl.USE_CLOSE_CALLBACK)

    def behave(connection):
        while connection.read() != b"hang":
            connection.write(OK)
        connection.until_closed()

    server = serve(behave, context=authority.context(HOST))
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)
    hanging = request_to(server, body=b"hang", total_timeout=SHORT_TIMEOUT)
    results = []
    with closing(curl.Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle)))) as loop:
        for requests in ([request_to(server)] * 2, [hanging], [request_to(server)]):
            for request in requests:
                loop.start(request, results.append)
            while loop.open:
                loop.run(1.0)
    assert [result.error for result in results] == ["", "", "timeout", ""]
    assert server.connections == 2
