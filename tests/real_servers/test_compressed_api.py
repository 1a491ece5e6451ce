"""Conditional updates work although compression makes the ETag weak."""

from contextlib import closing
from urllib.parse import urlsplit

import pytest
import requests
import trustme

from scripts.servers.web import Nginx
from tests.support.pages.rows import OPERATOR
from tests.support.plugins.servers import requires
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import endpoints
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key


@pytest.fixture
def check_updates(transactional_db, settings):
    settings.ALLOWED_HOSTS = ["*"]
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PULL_ENDPOINTS": True}
    key = create_api_key(OPERATOR, name="Tests", scope="platform", permissions=PERMISSIONS).key
    endpoint = endpoints.create_pull(["order.*"], tenant="acme").endpoint

    def check(origin, *, verify=True):
        def send(method, tag=None, body=None):
            url = f"{origin}/webhooks/v1/webhooks/{endpoint.public_id}"
            headers = {"Authorization": f"Bearer {key}", "If-Match": tag}
            return requests.request(
                method, url, json=body, headers=headers, verify=verify, timeout=TIMEOUT_SECONDS
            )

        tag = send("GET").headers["ETag"]
        assert tag.startswith("W/")
        updated = send("PATCH", tag, {"description": "One"})
        assert updated.status_code == 200
        assert send("PATCH", tag, {"description": "Two"}).status_code == 412
        assert send("DELETE", tag).status_code == 412
        assert endpoints.get(endpoint).description == "One"
        assert send("DELETE", updated.headers["ETag"]).status_code == 204

    return check


@requires("nginx")
def test_nginx(check_updates, live_server, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    files = {"server.pem": authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.bytes()}
    directives = "gzip on; gzip_types application/json;"
    with closing(Nginx(urlsplit(live_server.url).port, files, http2=False, directives=directives)) as server:
        server.start()
        check_updates(server.url, verify=str(tmp_path / "ca.pem"))
