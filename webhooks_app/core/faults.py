"""The import path of `webhooks_app.destinations.InvalidValue` in release 0.2.0."""

from .validation import InvalidValue as Fault

__all__ = ["Fault"]
