"""The host's handlers: functions that are called with each event of a provider."""

import glob
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from fnmatch import fnmatchcase
from inspect import iscoroutinefunction
from typing import Any
from urllib.parse import parse_qsl

from django.utils import timezone

from ..exceptions import ConfigurationError
from .proofs import Proof, proof_of

FORM = "application/x-www-form-urlencoded"
# The key of the signed query string in `InboundEvent.headers`. It is not a valid header name.
QUERY_KEY = ":query"


@dataclass(frozen=True, slots=True)
class InboundWebhook:
    """One event of a provider, as handlers get it.

    `id` is the same however often it comes. `type` is as the provider writes it. `tenant` is the one in the
    URL. `attempt` counts from 1. Tests make one of provider, type and body.
    """

    provider: str
    type: str
    body: bytes = field(repr=False)
    id: str = ""
    tenant: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    received_at: datetime = field(default_factory=timezone.now)
    attempt: int = 1
    # The query parameters of the URL, if the provider signs them (Twilio).
    query: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def data(self) -> Any:
        """The body: JSON, or a dict of the fields of a form. Raises ValueError when it is neither."""
        if self.headers.get("content-type", "").startswith(FORM):
            return dict(parse_qsl(self.body.decode(), keep_blank_values=True))
        return json.loads(self.body)

    @property
    def proves(self) -> Proof:
        """What the event proves, by the table `PROOFS`."""
        return proof_of(self.provider, self.type)


Handler = Callable[[InboundWebhook], object]


@dataclass(frozen=True, slots=True)
class _Entry:
    provider: str
    types: tuple[str, ...]
    handler: Handler

    def fits(self, provider: str, kind: str) -> bool:
        is_meant = not self.types or any(_matches(pattern, kind) for pattern in self.types)
        return self.provider == provider and is_meant


def _matches(pattern: str, kind: str) -> bool:
    """Match a type against a pattern in which only `*` is special. Some Stripe types contain brackets."""
    return fnmatchcase(kind, "*".join(glob.escape(part) for part in pattern.split("*")))


_entries: list[_Entry] = []


def webhook_handler(provider: str, *types: str) -> Callable[[Handler], Handler]:
    """Register a function that handles a provider's webhooks.

    It runs in a worker, at least once for each event. When it raises, it is called again later, for three
    days. All handlers that fit an event are called, in the order of their registration; if one raises, all of
    them are called again.

    Args:
        provider: as in the URL and in INBOUND_SECRETS: `stripe`.
        types: of events, such as `invoice.paid` or `invoice.*`; none: all.

    Raises:
        ConfigurationError: the function is asynchronous.
    """

    def register(handler: Handler) -> Handler:
        if iscoroutinefunction(handler):
            raise ConfigurationError(f"{name_of(handler)} is asynchronous; a handler is an ordinary function")
        entry = _Entry(provider, types, handler)
        if entry not in _entries:
            _entries.append(entry)
        return handler

    return register


def handlers_of(provider: str, kind: str) -> list[Handler]:
    """Return the handlers of an event."""
    return [entry.handler for entry in _entries if entry.fits(provider, kind)]


def handled_providers() -> frozenset[str]:
    """Return the providers that have a handler."""
    return frozenset(entry.provider for entry in _entries)


def name_of(handler: Handler) -> str:
    """Return what people find a handler by."""
    return f"{handler.__module__}.{getattr(handler, '__qualname__', type(handler).__name__)}"
