"""The markers, and who may have each. A reader is a user, or a place that the app writes to."""

import hashlib
from typing import NamedTuple

# The users who request every route. acme belongs to the partner, and beta does not.
PLATFORM_MANAGERS = {"superuser", "platform key"}
ACME_MANAGERS = {"acme key", "acme user", "partner key"}
ACME_VIEWERS = {"acme key that reads", "acme user who reads"}
BETA = {"beta key", "beta user"}
USERS = {
    *PLATFORM_MANAGERS,
    *ACME_MANAGERS,
    *ACME_VIEWERS,
    *BETA,
    "staff who view",
    "staff who view no events",
    "superuser of beta's schema",
    "anonymous",
}

_PLATFORM = {*PLATFORM_MANAGERS, "staff who view", "dump"}
_ACME_EVENTS = {*_PLATFORM, *ACME_MANAGERS, *ACME_VIEWERS}
_ACME_RECEIVERS = {
    f"receiver {name}" for name in ("plain", "header", "decoding", "oauth", "chat", "gone", "platform")
}
_ACME_ENDPOINTS = {*_ACME_EVENTS, "staff who view no events"}


class Marker(NamedTuple):
    """`reaches` has the readers that must get the marker, which shows that it was planted."""

    reaches: set[str]
    may_reach: set[str] = frozenset()


MARKERS = {
    # Secrets that the app is given.
    "master key": Marker(set()),
    "signing secret": Marker(set()),
    "client key": Marker(set()),
    "provider's secret": Marker(set()),
    "proxy's password": Marker(set()),
    "broker's password": Marker(set()),
    "topic's password": Marker(set()),
    "secret header": Marker({"receiver header"}),
    "Basic password": Marker({"receiver decoding"}),
    "Basic key": Marker({"receiver decoding"}),
    "header's parameter": Marker({"receiver decoding"}),
    "encoded query": Marker({"receiver decoding"}),
    "OAuth secret": Marker({"receiver token"}),
    "OAuth secret in Basic": Marker({"receiver decoding"}),
    "OAuth token": Marker({"receiver oauth"}),
    "chat URL": Marker({"receiver chat"}),
    "alert URL": Marker({"receiver alerts"}),
    "heartbeat URL": Marker({"receiver heartbeat"}),
    "URL's query": Marker({"receiver plain", *PLATFORM_MANAGERS, *ACME_MANAGERS}, {"receiver gone", "dump"}),
    "URL's path": Marker({"receiver plain", *ACME_VIEWERS}, {*_ACME_ENDPOINTS, "receiver gone"}),
    # Secrets that the app creates, and shows once.
    "API key": Marker(set()),
    "pull token": Marker(set()),
    "portal link": Marker(set()),
    # Values in events.
    "dropped value": Marker({"platform key"}, _PLATFORM),
    "hashed value": Marker({"platform key"}, _PLATFORM),
    "dropped value in JSON text": Marker(set(), _PLATFORM),
    "dropped value of a misspelled type": Marker({"platform key"}, _PLATFORM),
    "personal field": Marker({"acme key"}, _ACME_EVENTS),
    "personal field in JSON text": Marker(set(), _ACME_EVENTS),
    "personal field of a misspelled type": Marker({"acme key"}, _ACME_EVENTS),
    "personal field of a model": Marker({"acme key"}, _ACME_EVENTS),
    "personal field of an existing row": Marker({"acme key"}, _ACME_EVENTS),
    "password hash": Marker(set()),
    # Another tenant's data.
    "acme's data": Marker(
        {"receiver plain", "receiver platform", "acme user", "samples for acme", "samples for platform"},
        _ACME_EVENTS | _ACME_RECEIVERS,
    ),
    "acme's endpoint": Marker(
        {"acme user"}, {*_ACME_ENDPOINTS, "email to acme", "email to ops", "receiver alerts"}
    ),
    "beta's data": Marker(
        {"receiver beta", "samples for beta", *BETA},
        {*_PLATFORM, "receiver platform", "samples for platform"},
    ),
    "acme's existing row": Marker({"receiver header", "acme user"}, _ACME_EVENTS),
    "beta's existing row": Marker(set(), {"dump"}),
    "provider's data": Marker({"dump"}, _PLATFORM),
    "beta's forged event": Marker(set()),
}


class Values(dict):
    """The text of each marker. A value is derived from its name, unless the app or a library chooses it."""

    def __missing__(self, name):
        assert name in MARKERS, name
        return self.setdefault(name, hashlib.sha256(name.encode()).hexdigest()[:32])
