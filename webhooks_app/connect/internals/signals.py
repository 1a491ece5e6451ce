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
    """Move a receiver behind the other synchronous ones, so that it sees what they write."""
    if function in map(_unwrap, signal._live_receivers(sender)[0][:-1]):
        _sort_receivers(signal, lambda key: key == id(function))


def run_first(signal: ModelSignal, function: Callable[..., None]) -> None:
    """Move a receiver in front of the others."""
    _sort_receivers(signal, lambda key: key != id(function))


def _sort_receivers(signal: ModelSignal, is_later: Callable[[Any], bool]) -> None:
    """Disconnecting and connecting a receiver would let another thread send the signal in between."""
    with signal.lock:
        signal.receivers = sorted(signal.receivers, key=lambda entry: is_later(entry[0][0]))
        signal.sender_receivers_cache.clear()


def _unwrap(receiver: Callable[..., Any]) -> Callable[..., Any]:
    """Sentry's Django integration makes `_live_receivers()` return a new wrapper for each receiver."""
    return getattr(receiver, "__wrapped__", receiver)
