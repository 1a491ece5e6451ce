"""The versions of pycurl and libcurl that the app uses, and the connections that it keeps open."""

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


@pytest.mark.parametrize("version", ["7.45.7", "7.48.0", "7.49.0"])
def test_older_pycurl_is_not_used(monkeypatch, version):
    monkeypatch.setattr(pycurl, "version", f"PycURL/{version} {pycurl.version.partition(' ')[2]}")
    assert get_curl_problem.__wrapped__() == f"pycurl is {version}, and must be 7.49.1 or newer"


def test_older_libcurl_is_not_used_with_a_certificate_directory(monkeypatch, tmp_path):
    installed = pycurl.version_info()
    monkeypatch.setattr(pycurl, "version_info", lambda: (installed[0], "8.21.0", 0x08_15_00, *installed[3:]))
    assert uses_curl(NetOptions(rules=Rules(), transport="auto"))
    assert not uses_curl(NetOptions(rules=Rules(), transport="auto", ca_bundle=str(tmp_path)))


@pytest.mark.parametrize("transport_to", ["curl"], indirect=True)
def test_connections_are_reused_and_closed(serve, transport_to):
    keeping = serve(answers(OK))
    ending = serve(answers_once(OK))
    transport = transport_to(keeping, ending)
    open_files = len(os.listdir("/proc/self/fd"))
    assert all(transport.post(request_to(server)).ok for server in [keeping, ending] * 40)
    assert (keeping.connections, len(ending.requests)) == (1, 40)
    assert len(os.listdir("/proc/self/fd")) < open_files + 20


@pytest.mark.slow
def test_timeout_over_http1_leaves_the_other_connections(serve, authority):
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
