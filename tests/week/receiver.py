"""The customers' servers, as a transport that records every request."""

from datetime import datetime
from typing import NamedTuple

from tests.pipeline.receiver import headers_of, reply
from tests.week.customers import HOOKS
from tests.week.schedule import Kind

NAMES_BY_URL = {hook.url: hook.name for hook in HOOKS.values()}


class Request(NamedTuple):
    hook: str
    event_id: str
    is_ping: bool
    status: int
    at: datetime


class Receiver:
    """Responds with 200, unless the endpoint has an outage or is gone."""

    def __init__(self, clock, troubles):
        self.requests = []
        self._clock = clock
        self._troubles = troubles

    def post(self, request):
        name = NAMES_BY_URL[request.url]
        status = 200
        if (Kind.GONE, name) in self._troubles:
            status = 410
        elif (Kind.OUTAGE, name) in self._troubles:
            status = 500
        event_id = headers_of(request)["webhook-id"]
        self.requests.append(
            Request(name, event_id, b"webhook.ping" in request.body, status, self._clock.now())
        )
        return reply(status)

    def close(self):
        """Implement the transport interface."""
