"""Chat alerts are posted as JSON over HTTPS, even to an address that endpoints may not use."""

import json
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.net.fixtures import authority, serve
from tests.support.net.servers import OK, Authority, answers
from tests.support.net.servers import reply as answer
from webhooks_app.destinations.network import check_endpoint_url
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.ops.alerts import channels

__all__ = ["authority", "serve"]

HOST = "chat.customer.com"


def test_chat_url_can_use_an_address_that_is_blocked_for_endpoints(
    serve: Callable[..., Any], authority: Authority, network: Callable[..., None]
) -> None:
    server = serve(answers(OK), context=authority.context(HOST))
    url = f"https://{HOST}:{server.port}/hooks/S3CRET"
    network(ALERT_SECRET_URL=url, CA_BUNDLE=str(authority.bundle), DENY_HOSTS=[HOST])
    with pytest.raises(InvalidRequest):
        check_endpoint_url(url)
    channel = channels.get_channels()["chat"]
    channel("Subject", "<!channel> it is down")
    [(head, body)] = server.requests
    assert head.startswith(b"POST /hooks/S3CRET HTTP/1.1\r\n")
    assert json.loads(body) == {"text": "&lt;!channel&gt; it is down"}
    server.behaviour = answers(answer("404 Not Found"))
    with pytest.raises(channels.ChatDeliveryError) as refused:
        channel("Subject", "text")
    assert "S3CRET" not in str(refused.value)
