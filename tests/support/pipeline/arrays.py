"""Helpers for endpoints that receive several events per request."""

import json

from standardwebhooks import Webhook

from webhooks_app.models import Delivery

from .factories import SECRET, EndpointFactory
from .receiver import headers_of, reply


def batching_endpoint(max_events=100, max_seconds=0, **values):
    return EndpointFactory(batch={"max_events": max_events, "max_seconds": max_seconds}, **values)


def ids_in(request):
    """Return the IDs of the events in a request."""
    return [event["id"] for event in json.loads(request.body)]


def verify(request):
    """Verify a request with the official library, and return its body."""
    return Webhook(SECRET).verify(request.body, headers_of(request))


def reject(event_ids, status=400, *, accepted, **headers):
    """Return a receiver that rejects any request with one of these events, and adds the others to a list."""

    def respond(request):
        if set(ids_in(request)) & set(event_ids):
            return reply(status, **headers)
        accepted.extend(ids_in(request))
        return reply(200)

    return respond


def read_states():
    return dict(Delivery.objects.values_list("event__public_id", "state"))
