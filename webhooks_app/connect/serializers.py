"""Turn the `serializer`, `context` and attribute path arguments of `connect_model()` into functions."""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from io import IOBase
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import Any, Final
from urllib.parse import urljoin, urlsplit

from django.core.exceptions import ObjectDoesNotExist
from django.core.files import File
from django.db import DatabaseError, InterfaceError
from django.http import HttpRequest
from django.utils.functional import Promise

from ..conf import current
from ..core.json.structures import is_structure

SerializerContext = Mapping[str, Any] | Callable[[Any], Mapping[str, Any]]
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})


class _SiteRequest(HttpRequest):
    """An anonymous GET request for SITE_URL. Without that setting, it leaves URLs relative."""

    def __init__(self, site_url: str | None) -> None:
        super().__init__()
        self.method = "GET"
        self.path = self.path_info = "/"
        self._site_url = site_url or ""

    @property
    def scheme(self) -> str:
        return urlsplit(self._site_url).scheme or "https"

    def get_host(self) -> str:
        return urlsplit(self._site_url).netloc

    def build_absolute_uri(self, location: str | None = None) -> str:
        return urljoin(f"{self._site_url}/", str(location or "")) if self._site_url else str(location or "/")


def build_default_context() -> dict[str, Any]:
    """Return the context that a DRF view would pass for an anonymous request to SITE_URL."""
    from rest_framework.request import Request  # Importing this reads the project's DRF settings.

    return {"request": Request(_SiteRequest(current().SITE_URL)), "format": None, "view": None}


def is_drf_serializer(serializer: object) -> bool:
    """Return whether `serializer` is a DRF serializer rather than a function."""
    return hasattr(serializer, "to_representation")


def serialize_row(serializer: Callable[..., Any], context: SerializerContext | None, instance: Any) -> Any:
    """Return the data of a row. It is a copy, in which all querysets have been evaluated."""
    if not is_drf_serializer(serializer):
        data = serializer(instance)
    elif context is None:
        data = _serialize_with_default_context(serializer, instance)
    else:
        data = serializer(instance, context=dict(context(instance) if callable(context) else context)).data
    try:
        return _to_emittable(data)
    except RecursionError:  # `emit()` reports where the data is nested too deeply.
        return data


def _serialize_with_default_context(serializer: Callable[..., Any], instance: Any) -> Any:
    """Pass a request only to a serializer that needs one, because a request changes the URLs of files."""
    try:
        return serializer(instance).data
    except (DatabaseError, InterfaceError):
        raise
    except Exception:
        return serializer(instance, context=build_default_context()).data


def _to_emittable(value: Any) -> Any:
    """Convert the values that DRF's JSON renderer accepts and `emit()` does not."""
    if type(value) in _SCALARS or isinstance(value, str | Promise) or is_structure(value):
        return value
    if hasattr(value, "keys") and hasattr(value, "__getitem__"):
        return {
            json.dumps(key) if isinstance(key, float) else key: _to_emittable(item)
            for key, item in (value if isinstance(value, Mapping) else dict(value)).items()
        }
    if isinstance(value, IPv4Address | IPv4Network | IPv6Address | IPv6Network):
        return str(value)
    if isinstance(value, datetime):
        return value.isoformat() if value.utcoffset() is None else value
    if isinstance(value, bytes | memoryview):
        with suppress(UnicodeDecodeError):
            return bytes(value).decode()
        return value
    if hasattr(value, "tolist"):  # NumPy arrays and scalars.
        return _to_emittable(value.tolist())
    # Iterating over a file would send its contents.
    if hasattr(value, "__iter__") and not isinstance(value, File | IOBase):
        return [_to_emittable(item) for item in value]
    return value


def read_path(path: str, instance: Any) -> Any:
    """Return the value at a dotted attribute path, or None if a relation on the path is empty."""
    value = instance
    for name in path.split("."):
        try:
            value = getattr(value, name)
        except ObjectDoesNotExist:
            return None
        if value is None:
            return None
    return value
