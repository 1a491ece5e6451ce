"""The customers' servers, as a transport that records every request."""

from datetime import datetime
from typing import NamedTuple

from tests.support.pipeline.receiver import headers_of, reply
from tests.week.customers import HOOKS
from tests.week.schedule import Kind, Trouble
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations import Broker, stored

NAMES_BY_URL = {hook.url: hook.name for hook in HOOKS.values()}
# The status of a request that never reached its receiver.
UNREACHED = 0
DNS_FAILURE = AttemptResult(error="dns", detail="temporary")


class Request(NamedTuple):
    hook: str
    event_id: str
    is_ping: bool
    status: int
    at: datetime


class Bucket(Broker):
    """A destination that collects events into batches, like object storage. Set `receiver` first."""

    kind = "bucket"
    ports = {"bucket": 443}
    options = ("every",)
    every = 60
    receiver = None

    def send(self, place, records, results, budget):
        for index, record in enumerate(records):
            results[index] = self.receiver.store(place.target.host.partition(".")[0], record.id)


class Receiver:
    """Responds with 200, unless the endpoint has an outage or is gone, or our network is down."""

    def __init__(self, clock, troubles):
        self.requests = []
        self._clock = clock
        self._troubles = troubles

    def post(self, request):
        name = NAMES_BY_URL[request.url]
        status = 200
        if Trouble(Kind.NETWORK) in self._troubles:
            status = UNREACHED
        elif (Kind.GONE, name) in self._troubles:
            status = 410
        elif (Kind.OUTAGE, name) in self._troubles:
            status = 500
        event_id = headers_of(request)["webhook-id"]
        self.requests.append(
            Request(name, event_id, b"webhook.ping" in request.body, status, self._clock.now())
        )
        return DNS_FAILURE if status == UNREACHED else reply(status)

    def store(self, name, event_id):
        status = UNREACHED if Trouble(Kind.NETWORK) in self._troubles else 200
        self.requests.append(Request(name, event_id, False, status, self._clock.now()))
        return DNS_FAILURE if status == UNREACHED else stored({})

    def close(self):
        """Implement the transport interface."""
