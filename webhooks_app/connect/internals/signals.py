"""The receivers of a signal."""

from collections.abc import Callable
from typing import Any

from django.db.models import Model
from django.db.models.signals import ModelSignal


def list_receivers(signal: ModelSignal, sender: type[Model]) -> list[Callable[..., Any]]:
    """Return the receivers of a signal in the order in which Django calls them."""
    synchronous, asynchronous = signal._live_receivers(sender)
    return [*map(_unwrap, synchronous), *asynchronous]


def run_last(signal: ModelSignal, sender: type[Model], function: Callable[..., None]) -> None:
    """Move a receiver behind the other synchronous ones, so that it sees what they write.

    Disconnecting and connecting it instead would let another thread send the signal in between.
    """
    if function in map(_unwrap, signal._live_receivers(sender)[0][:-1]):
        with signal.lock:
            signal.receivers = sorted(signal.receivers, key=lambda entry: entry[0][0] == id(function))
            signal.sender_receivers_cache.clear()


def _unwrap(receiver: Callable[..., Any]) -> Callable[..., Any]:
    """Sentry's Django integration makes `_live_receivers()` return a new wrapper for each receiver."""
    return getattr(receiver, "__wrapped__", receiver)
