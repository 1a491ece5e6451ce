"""Fixtures that put a real web server between a worker and a receiver."""

from contextlib import ExitStack, closing

import pytest

from scripts.servers.oauth import OAuthToolkit
from tests.support.net.receiver import Receiver
from tests.support.pipeline.fixtures import wakes, worker
from tests.support.plugins.servers import private
from webhooks_app.worker import loop

from .site import Certificates, Site

__all__ = ["wakes", "worker"]


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    return Certificates(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def toolkit():
    yield from private(OAuthToolkit)


@pytest.fixture(params=["requests", "curl"])
def transport(request):
    return request.param


@pytest.fixture
def start_site(transport, certificates, configure, worker):
    """Return a function that starts the servers of a case, and registers an endpoint for them."""
    with ExitStack() as stack:

        def start_server(server):
            return stack.enter_context(closing(server)).start()

        def start(case, upstream=None):
            upstream = upstream or stack.enter_context(Receiver())
            site = Site(case, upstream, certificates, start_server)
            configure(TRANSPORT=transport, **site.settings)
            site.register()
            stack.callback(loop.shut_down, 60)
            worker()
            return site

        yield start
