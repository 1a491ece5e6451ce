"""The import path of `webhooks_app.destinations.Failure` in release 0.2.0."""

from .responses import Failure

__all__ = ["Failure"]
