"""Remove secrets from serialized Sentry events, logs and spans.

In this module, an event is a Sentry report, not a webhook event. To *filter* a value is to replace all of it
with a placeholder. To *mask* a string is to replace only the secrets in it.
"""

import re
import sys
from collections.abc import Callable, Iterable
from traceback import walk_stack
from typing import Any, Final, cast
from urllib.parse import urlsplit

from django.http import HttpRequest
from django.urls import get_script_prefix, resolve

from ..core.secrets.masking import FILTERED, mask_credentials, mask_tokens

Report = dict[str, Any]

_APP: Final = "webhooks_app"
_NAMESPACES: Final = frozenset({_APP, "webhooks_portal", "webhooks_in"})
# If a view of the project calls one of these modules, the view's request probably contains a secret.
_MODULES_GIVEN_SECRETS: Final = tuple(
    f"{_APP}.{name}" for name in ("actions", "admin", "agents", "api", "endpoints", "inbound", "portal")
)
# The stack frames of these packages hold the arguments that they pass to the app, so their variables are
# filtered too.
_FRAMEWORKS: Final = sys.stdlib_module_names | {"asgiref", "django", "rest_framework"}
# A provider of inbound webhooks can send credentials in any header, so only headers that are known to be
# harmless are kept.
_SAFE_HEADERS: Final = frozenset({"accept", "content-length", "content-type", "host", "user-agent"})
_HEADER_ATTRIBUTE: Final = "http.request.header."
# Django attaches the request to its log records, and a request's repr() includes the query string.
_REQUEST_REPR: Final = re.compile(r"""(Request: [A-Z]+ ['"](/[^\s?]*)\?)[^\s>]*[^\s>'"]""")
_PORTAL_COOKIE: Final = "webhooks_portal"


def scrub_event(event: Report) -> Report:
    """Return an error or transaction event without the app's secrets.

    If the event does not involve the app, only two things are removed: recognizable tokens, and the
    parameters of queries on the app's tables.
    """
    event = cast(Report, _map_strings(event, _mask_text))
    exceptions = _get_entries(event, "exception")
    traces = (each.get("stacktrace") or {} for each in (event, *exceptions, *_get_entries(event, "threads")))
    stacks = [trace.get("frames") or [] for trace in traces]
    modules = {frame.get("module") or "" for frames in stacks for frame in frames} | _get_running_modules()
    request = event.get("request") or {}
    is_app_request = _is_app_url(request.get("url"))

    if is_app_request or any(module.startswith(_MODULES_GIVEN_SECRETS) for module in modules):
        _scrub_request(request)
    if is_app_request or any(map(_is_app_module, (*modules, event.get("logger")))):
        for frames in stacks:
            _scrub_frames(frames, keep_callers=not is_app_request)
        for exception in exceptions:
            _mask_fields(exception, ("value",))
        _mask_fields(event, ("message", "logentry", "extra"))
    for entry in (*_get_entries(event, "breadcrumbs"), *_get_entries(event, "spans")):
        if f"{_APP}_" in str(entry.get("message") or entry.get("description")):
            _filter_fields(entry.get("data") or {}, ("db.params",))
        if _is_app_module(entry.get("category")):
            _mask_fields(entry, ("message", "data"))
    return event


def scrub_telemetry(item: Report) -> Report:
    """Return a log record or a streamed span without the app's secrets."""
    item = cast(Report, _map_strings(item, _mask_text))
    attributes = item.get("attributes") or {}
    if _is_app_module(attributes.get("logger.name")):
        _mask_fields(item, ("body", "attributes"))
    elif item.get("is_segment") and _is_app_url(attributes.get("url.full") or attributes.get("url.path")):
        headers = [name for name in attributes if name.startswith(_HEADER_ATTRIBUTE)]
        unsafe = [name for name in headers if name.removeprefix(_HEADER_ATTRIBUTE) not in _SAFE_HEADERS]
        _filter_fields(attributes, (*unsafe, "http.query", "url.query", "http.request.body.data"))
        if "url.full" in attributes:
            attributes["url.full"] = attributes["url.full"].partition("?")[0]
    return item


def _mask_text(text: str) -> str:
    """Mask recognizable tokens, and the query string in the repr() of a request to the app."""
    text = _REQUEST_REPR.sub(lambda match: match[1] + FILTERED if _is_app_url(match[2]) else match[0], text)
    return mask_tokens(text)


def _get_running_modules() -> set[str]:
    """Return the modules on the stack of the thread that is reporting the event.

    If a library logs an exception that it caught itself, the traceback does not show that the app called it.
    """
    names = {str(frame.f_globals.get("__name__")) for frame, _ in walk_stack(sys._getframe())}
    return {name for name in names if not name.startswith(f"{_APP}.scrubbing")}


def _scrub_frames(frames: list[Report], *, keep_callers: bool) -> None:
    """Filter the local variables of a stack's frames.

    If `keep_callers` is true, the frames of the project's code that called the app keep their variables. A
    stack without any of the app's frames belongs to code that the app called, so all of its frames are
    filtered.
    """
    first_app_index = next(
        (index for index, frame in enumerate(frames) if _is_app_module(frame.get("module"))), 0
    )
    for index, frame in enumerate(frames):
        is_caller = (
            index < first_app_index and (frame.get("module") or "").partition(".")[0] not in _FRAMEWORKS
        )
        if frame.get("vars") and not (keep_callers and is_caller):
            frame["vars"] = dict.fromkeys(frame["vars"], FILTERED)


def _scrub_request(request: Report) -> None:
    _filter_fields(request, ("data", "query_string"))
    request.pop("cookies", None)
    headers = request.get("headers") or {}
    _filter_fields(headers, [name for name in headers if name.lower() not in _SAFE_HEADERS])


def _is_app_module(name: object) -> bool:
    # connect_model() wraps the project's own save() methods and handles no secrets.
    return isinstance(name, str) and name.partition(".")[0] == _APP and not name.startswith(f"{_APP}.connect")


def _is_app_url(url: str | None) -> bool:
    """Return whether a URL leads to the API, the portal, the provider view or the app's admin pages."""
    if not url:
        return False
    try:
        match = resolve("/" + urlsplit(url).path.removeprefix(get_script_prefix()).lstrip("/"))
    except Exception:  # The error being reported can be that the URLconf cannot be imported.
        return False
    return not _NAMESPACES.isdisjoint(match.app_names) or (match.url_name or "").startswith(f"{_APP}_")


def _get_entries(event: Report, name: str) -> list[Report]:
    """Return a list from a Sentry event, such as its breadcrumbs.

    Sentry stores such a list either directly or under the key "values".
    """
    entries = event.get(name)
    if isinstance(entries, dict):
        entries = entries.get("values")
    return [entry for entry in entries or () if isinstance(entry, dict)]


def _filter_fields(container: Report, names: Iterable[str]) -> None:
    container.update({name: FILTERED for name in names if container.get(name)})


def _mask_fields(container: Report, names: Iterable[str]) -> None:
    for name in container.keys() & names:
        container[name] = _map_strings(container[name], mask_credentials)


def _map_strings(value: Any, mask: Callable[[str], str]) -> Any:
    """Return a copy of a JSON-like value with every string masked and the portal's cookie filtered."""
    if isinstance(value, str):
        return mask(value)
    if isinstance(value, HttpRequest):  # The attributes of log records are not serialized yet.
        return mask(repr(value))
    if isinstance(value, dict | frozendict):
        return {key: FILTERED if key == _PORTAL_COOKIE else _map_strings(value[key], mask) for key in value}
    if isinstance(value, list):
        return [_map_strings(each, mask) for each in value]
    return value
