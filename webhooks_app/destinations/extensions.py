"""Load the project's signature schemes and body formats, and isolate their failures."""

import logging
import re
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from typing import Any, Final, NamedTuple, NoReturn

from django.utils.module_loading import import_string

from ..conf import current
from ..core.extensions import ExtensionError
from ..core.formats import FORMATS, BodyFormat, Content, Event, FormatOptions
from ..core.http import headers as header_names
from ..core.secrets.masking import FILTERED
from ..core.signing import KEY_CLASSES, SCHEMES, SignatureScheme, SigningKey, UnsignedRequest
from ..core.signing.base import Headers
from ..core.signing.keys import SECRET
from ..runtime.logs import LogLimiter

logger = logging.getLogger("webhooks_app.pipeline")

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_RESERVED_HEADERS: Final = header_names.TRANSPORT_HEADERS | {
    "content-type",
    "user-agent",
    header_names.TRACEPARENT,
    header_names.ID,
    header_names.TIMESTAMP,
    header_names.DELIVERY_ID,
    header_names.ENDPOINT_ID,
    header_names.ATTEMPT,
    header_names.EVENT_TYPE,
    header_names.REPLAY_OF,
    header_names.BACKFILL,
}
_log_limiter = LogLimiter()


class Registry(NamedTuple):
    """The usable schemes or formats by name, and the error for each dotted path that is unusable."""

    items: dict[str, Any]
    errors: dict[str, str]


def get_schemes() -> Mapping[str, SignatureScheme]:
    """Return the built-in and custom signature schemes by name."""
    return load_schemes(current().SIGNATURE_SCHEMES).items


def get_formats() -> Mapping[str, BodyFormat]:
    """Return the built-in and custom body formats by name."""
    return load_formats(current().BODY_FORMATS).items


def get_format(name: str) -> BodyFormat:
    """Return a format. Raises ExtensionError if it is no longer configured."""
    return (
        FORMATS.get(name)
        or get_formats().get(name)
        or fail("body_format", f'The format "{name}" is not available. Check WEBHOOKS["BODY_FORMATS"].')
    )


def group_by_key_type(schemes: Sequence[str]) -> dict[str, list[str]]:
    """Group schemes by the type of key that they need, preserving their order."""
    available = get_schemes()
    groups: dict[str, list[str]] = {}
    for name in schemes:
        groups.setdefault(available[name].key_type if name in available else SECRET, []).append(name)
    return groups


@lru_cache(maxsize=1)
def load_schemes(paths: tuple[str, ...]) -> Registry:
    """Load the classes in SIGNATURE_SCHEMES."""
    return _load(paths, SCHEMES, SignatureScheme, _GuardedScheme)


@lru_cache(maxsize=1)
def load_formats(paths: tuple[str, ...]) -> Registry:
    """Load the classes in BODY_FORMATS."""
    return _load(paths, FORMATS, BodyFormat, _GuardedFormat)


def _load(
    paths: Sequence[str], built_in: Mapping[str, Any], base_class: type, wrap: Callable[[Any], Any]
) -> Registry:
    registry = Registry(dict(built_in), {})
    for path in dict.fromkeys(paths):
        try:
            instance = import_string(path)()
        except Exception as error:  # A broken class must affect only the endpoints that use it.
            registry.errors[path] = f"cannot be loaded ({type(error).__name__}: {error})"
            continue
        if problem := _find_problem(instance, base_class, registry):
            registry.errors[path] = problem
        else:
            registry.items[instance.name] = wrap(instance)
    return registry


def _find_problem(instance: Any, base_class: type, registry: Registry) -> str:
    method_name = "sign" if base_class is SignatureScheme else "render"
    if base_class not in type(instance).__mro__:
        return f"is not a subclass of webhooks_app.extensions.{base_class.__name__}"
    if getattr(type(instance), method_name) is getattr(base_class, method_name):
        return f"does not implement {method_name}()"
    if not isinstance(instance.name, str) or not _NAME.fullmatch(instance.name):
        return "needs a `name` of up to 64 letters, digits, dots, hyphens and underscores"
    if instance.name in (*registry.items, "auto"):
        return f'has the name "{instance.name}", which is already in use'
    if getattr(instance, "key_type", SECRET) not in tuple(KEY_CLASSES):
        return f"needs a `key_type` from {', '.join(KEY_CLASSES)}"
    return ""


def fail(code: str, message: str, details: str = "") -> NoReturn:
    """Log a message and raise ExtensionError. The same message is logged at most once a minute."""
    if _log_limiter.allow(message):
        logger.error("%s Deliveries that need it are retried.%s", message, details)
    raise ExtensionError(code) from None


@contextmanager
def isolate_errors(code: str, name: str, keys: Sequence[SigningKey] = ()) -> Iterator[None]:
    """Convert an exception in the project's code to ExtensionError, and log it without the secrets."""
    try:
        yield
    except Exception:
        # Log the traceback as text. With `exc_info`, error trackers would collect secrets from its locals.
        details = traceback.format_exc()
        for key in keys:
            # A traceback can show the secret as it is, or escaped as the repr() of a string or of bytes.
            for spelling in (key.secret, repr(key.secret)[1:-1], repr(key.secret.encode())[2:-1]):
                details = details.replace(spelling, FILTERED)
        fail(code, f'The {code.replace("_", " ")} "{name}" failed.', f"\n{details}")


def _check_headers(headers: Mapping[str, str] | Iterable[tuple[str, str]]) -> Headers:
    pairs: Headers = tuple(headers.items() if isinstance(headers, Mapping) else headers)
    for name, value in pairs:
        if not header_names.NAME.fullmatch(name) or name.lower() in _RESERVED_HEADERS:
            raise ValueError(f"The header name {name!r} is invalid or reserved.")
        if not isinstance(value, str) or (value and not header_names.VALUE.fullmatch(value)):
            raise ValueError(f"The value of the header {name} must be a string of visible ASCII characters.")
    return tuple(
        (header_names.SIGNATURE if name.lower() == header_names.SIGNATURE else name, value)
        for name, value in pairs
    )


class _GuardedScheme(SignatureScheme):
    """Wraps a custom scheme to validate its headers and to convert its exceptions to ExtensionError."""

    def __init__(self, scheme: SignatureScheme) -> None:
        self._scheme = scheme
        self.name, self.label, self.key_type = scheme.name, scheme.label or scheme.name, scheme.key_type
        self.accepts_text_secret, self.requires_key = scheme.accepts_text_secret, scheme.requires_key

    def sign(self, request: UnsignedRequest, keys: Sequence[SigningKey]) -> Headers:
        with isolate_errors("signature_scheme", self.name, keys):
            headers = _check_headers(self._scheme.sign(request, keys))
            if keys and not headers:
                raise ValueError("sign() returned no headers.")
            return headers


class _GuardedFormat(BodyFormat):
    """Wraps a custom format to validate its content and to convert its exceptions to ExtensionError."""

    def __init__(self, body_format: BodyFormat) -> None:
        self._format = body_format
        self.name, self.label = body_format.name, body_format.label or body_format.name
        self.uses_endpoint, self.marks_replays = body_format.uses_endpoint, body_format.marks_replays
        self.has_secret_url = body_format.has_secret_url

    def render(self, event: Event, options: FormatOptions) -> Content:
        with isolate_errors("body_format", self.name):
            content = self._format.render(event, options)
            if not isinstance(content, Content) or not isinstance(content.body, bytes):
                raise TypeError("render() must return a Content object whose body is bytes.")
            if not header_names.VALUE.fullmatch(content.media_type):
                raise ValueError("The media type must consist of visible ASCII characters.")
            return Content(content.body, content.media_type, _check_headers(content.headers))
