"""Load a project's subclass of `InboundProvider`, and adapt it to the interface of built-in providers."""

import json
import logging
import sys
import traceback
from functools import cache
from inspect import iscoroutinefunction
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from django.utils.module_loading import import_string

from ...core.providers import (
    PROVIDER_CLASS_ERROR,
    InboundProvider,
    ParsedEvent,
    ProviderRequest,
    RequestRejected,
)
from ...runtime.logs import LogLimiter
from .base import Handshake, InboundRequest, Provider, ProviderEvent, compute_digest_id, make_event

logger = logging.getLogger("webhooks_app.inbound")

_log_limiter = LogLimiter()


class UnusableClass(Exception):
    """A dotted path names no usable provider. The message continues a sentence about the path."""


def load_provider(path: str, *, may_import: bool) -> Provider:
    """Return the provider at a dotted path. Raises UnusableClass.

    Args:
        may_import: Pass False for a path that a tenant may have chosen, because importing a module runs it.
    """
    if may_import:
        try:
            target = import_string(path)
        except Exception as error:  # Importing the project's module can raise any exception.
            raise UnusableClass(f"cannot be imported ({type(error).__name__})") from None
    else:
        module_name, _, class_name = path.rpartition(".")
        target = getattr(sys.modules.get(module_name), "__dict__", {}).get(class_name)
        if target is None:
            raise UnusableClass("is not defined in a module that the project has imported")
    # `isinstance()` would evaluate a lazy object.
    if not issubclass(type(target), type) or not issubclass(target, InboundProvider):
        raise UnusableClass("is not a subclass of webhooks_app.extensions.InboundProvider")
    return _build_provider(target)


@cache
def _build_provider(provider_class: type[InboundProvider]) -> Provider:
    for name in ("verify", "events", "handshake"):
        method = getattr(provider_class, name)
        if not callable(method) or (name != "handshake" and method is getattr(InboundProvider, name)):
            raise UnusableClass(f"does not implement {name}()")
        if iscoroutinefunction(method):
            raise UnusableClass(f"has an asynchronous {name}()")
    try:
        instance = provider_class()
    except Exception as error:
        raise UnusableClass(f"cannot be instantiated ({type(error).__name__})") from None
    names = instance.stored_headers
    if not isinstance(names, list | tuple) or not all(isinstance(name, str) for name in names):
        raise UnusableClass("needs a list of names in `stored_headers`")
    adapter = _Adapter(instance)
    has_handshake = provider_class.handshake is not InboundProvider.handshake
    return Provider(
        verify=adapter.verify,
        events=adapter.list_events,
        handshake=adapter.shake_hands if has_handshake else None,
        accepts_get=has_handshake,
        headers=tuple(name.lower() for name in names),
        signs_url=True,
    )


class _Adapter:
    """Calls a project's provider, validates its results and reports its exceptions."""

    def __init__(self, provider: InboundProvider) -> None:
        self._provider = provider

    def verify(self, secret: str, request: InboundRequest) -> bool:
        try:
            result = self._provider.verify(_build_request(request), secret)
        except RequestRejected:
            raise
        except Exception as error:
            raise RequestRejected(self._describe_error("verify", error)) from None
        # A true value such as a coroutine or an SDK's result object does not show that the signature matches.
        if result and result is not True:
            raise RequestRejected(f"verify() returned a {type(result).__name__} instead of True")
        return result is True

    def list_events(self, request: InboundRequest) -> list[ProviderEvent]:
        try:
            return [
                _convert_event(event, request) for event in self._provider.events(_build_request(request))
            ]
        except Exception as error:
            self._log_error("events", error)
            return [ProviderEvent("", "", request.body, problem=PROVIDER_CLASS_ERROR)]

    def shake_hands(self, secret: str, request: InboundRequest) -> Handshake | None:
        try:
            result = self._provider.handshake(_build_request(request), secret)
            if isinstance(result, dict | frozendict):
                return Handshake(json.dumps(result).encode(), "application/json")
            return None if result is None else Handshake(str.encode(result), "text/plain; charset=utf-8")
        except Exception as error:
            # Some providers send their GET handshake unsigned, so a scanner can cause this exception.
            if request.method == "GET":
                raise RequestRejected(self._describe_error("handshake", error)) from None
            self._log_error("handshake", error)
            return None  # The request is authentic, so it is stored.

    def _log_error(self, method_name: str, error: Exception) -> None:
        description = self._describe_error(method_name, error)
        if _log_limiter.allow(description):
            logger.error("A provider's class failed for a verified request: %s.", description)

    def _describe_error(self, method_name: str, error: Exception) -> str:
        """Return the exception's type and location. Its message could contain the secret or the body."""
        name = f"{type(self._provider).__name__}.{method_name}()"
        for frame, line in traceback.walk_tb(error.__traceback__):
            if frame.f_globals is not globals():
                return f"{name} raised {type(error).__name__} at {Path(frame.f_code.co_filename).name}:{line}"
        return f"{name} has the wrong parameters or returned an invalid value"


def _build_request(request: InboundRequest) -> ProviderRequest:
    return ProviderRequest(
        method=request.method,
        body=request.body,
        headers=request.headers,
        query=dict(parse_qsl(urlsplit(request.url).query, keep_blank_values=True)),
        urls=request.urls,
        tenant=request.tenant,
        now=request.now,
    )


def _convert_event(event: ParsedEvent, request: InboundRequest) -> ProviderEvent:
    body = request.body if event.body is None else event.body
    if not (
        isinstance(event.id, str | int | None) and isinstance(event.type, str) and isinstance(body, bytes)
    ):
        raise TypeError("An event needs a string as its ID and type, and bytes as its body.")
    if event.id in (None, ""):
        # The type can come from a header, so different events can have the same body.
        return make_event(compute_digest_id(json.dumps(event.type).encode() + body), event.type, body)
    return make_event(str(event.id), event.type, body)
