"""The registry of your project's handlers for inbound events."""

import glob
import json
import logging
import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from fnmatch import fnmatchcase
from functools import lru_cache
from inspect import iscoroutinefunction
from typing import Any
from uuid import UUID, uuid4

from django.core.files.uploadedfile import SimpleUploadedFile
from django.utils import timezone
from django.utils.functional import Promise

from ..core.json.numbers import parse_exact_float
from ..core.providers import TEST_PREFIX
from ..exceptions import ConfigurationError
from ..runtime.callbacks import get_function_name
from ..runtime.logs import LogLimiter
from .forms import has_form_body, parse_files, parse_form
from .proofs import Proof, get_proof

logger = logging.getLogger("webhooks_app.inbound")

MAX_NAME_LENGTH = 240
_BRACKETS = re.compile(r"\[([\w.-]+)\]")
_log_limiter = LogLimiter(seconds=math.inf)


@dataclass(frozen=True, slots=True)
class InboundWebhook:
    """An event from a provider, as it is passed to handlers.

    In tests, you can create an instance with only `provider`, `type` and `body`.

    Attributes:
        type: The provider's name for the event type.
        id: The event ID, which is the same for every retry. In a test, it is unique by default.
        tenant: The tenant in the URL, if any.
        attempt: The number of the processing attempt, starting at 1.
    """

    provider: str
    type: str
    body: bytes = field(repr=False)
    id: str = field(default_factory=lambda: f"test_{uuid4().hex}")
    tenant: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    received_at: datetime = field(default_factory=timezone.now)
    attempt: int = 1
    # The query parameters of the URL, if the provider signs them (Twilio).
    query: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def data(self) -> Any:
        """The parsed JSON payload, or a dict of form fields. Raises ValueError for any other body."""
        content_type = self.headers.get("content-type", "")
        if has_form_body(self.body, content_type):
            return parse_form(self.body, content_type)
        return json.loads(self.body, parse_float=parse_exact_float)

    @property
    def files(self) -> dict[str, SimpleUploadedFile]:
        """The files of a multipart form by field name, such as the attachments of an email from Mailgun."""
        return parse_files(self.body, self.headers.get("content-type", ""))

    @property
    def proves(self) -> Proof:
        """The outcome that the event confirms, according to `PROOFS`."""
        return get_proof(self.provider, self.type, self.tenant)


Handler = Callable[[InboundWebhook], object]
LockFunction = Callable[[InboundWebhook], str | int | UUID | None]


@dataclass(frozen=True, slots=True)
class Registration:
    """A handler, and the events that it is for."""

    provider: str
    types: tuple[str, ...]
    handler: Handler
    lock: LockFunction | None = field(default=None, compare=False)

    @property
    def path(self) -> str:
        """The name that identifies the handler in every process."""
        return get_function_name(self.handler)[-MAX_NAME_LENGTH:]

    def matches(self, provider: str, event_type: str, headers: Mapping[str, str]) -> bool:
        """Return whether the handler is for an event."""
        if self.provider != provider:
            return False
        if event_type.startswith(TEST_PREFIX):
            test_patterns = (pattern for pattern in self.types if pattern.startswith(TEST_PREFIX))
            return any(_matches(pattern, event_type) for pattern in test_patterns)
        # GitHub's own name for an event lacks the action. The header identifies an account of any name.
        is_from_github = provider == "github" or "x-github-event" in headers
        if is_from_github and event_type.partition(".")[0] in self.types:
            return True
        return not self.types or any(_matches(pattern, event_type) for pattern in self.types)


def _is_name(text: str) -> bool:
    """Return whether the text in brackets is a name, as in Stripe's `v2.core.account[identity].updated`.

    As a set of characters, a name would make `*[identity]*` match almost every type. A set has no reason to
    repeat a character. `defaults` is a name of Stripe's that repeats none.
    """
    characters = text.replace("-", "")
    return len(set(characters)) < len(characters) or text == "defaults"


@lru_cache(maxsize=4_096)
def _matches(pattern: str, event_type: str) -> bool:
    """Return whether a type fits the pattern as a glob, or with only `*` as a wildcard."""
    as_glob = _BRACKETS.sub(lambda part: glob.escape(part[0]) if _is_name(part[1]) else part[0], pattern)
    as_text = "*".join(glob.escape(part) for part in pattern.split("*"))
    return fnmatchcase(event_type, as_glob) or fnmatchcase(event_type, as_text)


_entries: list[Registration] = []


def webhook_handler(
    provider: str, *types: str, lock: LockFunction | None = None
) -> Callable[[Handler], Handler]:
    """Register a function that handles a provider's webhooks.

    The handler runs in a worker, in a transaction that commits exactly once per event. Matching handlers are
    called in the order in which they were registered. If one raises an exception, it and the later ones are
    retried for up to three days.

    Args:
        provider: The provider's name in the URL and in INBOUND_SECRETS, such as `stripe`.
        types: Event types or patterns, such as `invoice.paid` or `invoice.*`. By default, all types match.
            A test event at a live account matches only those that start with `test-mode:`.
        lock: A function that takes the webhook and returns a key, or None. Only one event at a time is
            handled for each key, in no guaranteed order.

    Raises:
        ConfigurationError: A type is not a string, `lock` is no function, or a function is asynchronous.
    """
    if lock is not None and (not callable(lock) or iscoroutinefunction(lock)):
        raise ConfigurationError(
            "webhook_handler: lock must be a synchronous function that takes the webhook"
        )
    for pattern in types:
        if not isinstance(pattern, str):
            raise ConfigurationError(
                f"webhook_handler: {pattern!r} is not an event type; pass each type as a separate string, "
                "as in webhook_handler(provider, *types)"
            )
    if not isinstance(provider, str | Promise):
        # An error would stop a project whose other handlers work.
        logger.warning("A handler will never be called, because its provider %r is not a string.", provider)
        return lambda handler: handler

    def register(handler: Handler) -> Handler:
        if iscoroutinefunction(handler):
            raise ConfigurationError(
                f"{get_function_name(handler)} is asynchronous; handlers must be synchronous"
            )
        entry = Registration(provider, types, handler, lock)
        if entry not in _entries:
            _entries.append(entry)
        return handler

    return register


def match_handlers(provider: str, event_type: str, headers: Mapping[str, str]) -> dict[str, Registration]:
    """Return this process's handlers for an event by name, in the order of their registration."""
    handlers: dict[str, Registration] = {}
    counts: Counter[str] = Counter()
    for entry in _entries:
        if entry.matches(provider, event_type, headers):
            path = entry.path
            counts[path] += 1  # Lambdas and closures can share a path.
            handlers[path if counts[path] == 1 else f"{path}#{counts[path]}"] = entry
    return handlers


def describe_handlers() -> dict[str, str]:
    """Return a text for each handler's path, which changes with the events that it is registered for."""
    descriptions: defaultdict[str, str] = defaultdict(str)
    for entry in _entries:
        descriptions[entry.path] += f"{entry.provider} {' '.join(entry.types)}\n"
    return dict(descriptions)


def warn_about_similar_types(provider: str, event_type: str, headers: Mapping[str, str]) -> None:
    """Log each handler that misses this type only by its case or by a suffix, once per process.

    For example, Postmark calls an event `Bounce`, but its type here is `Bounce.HardBounce`.
    """
    for entry in _entries:
        if entry.provider != provider or entry.matches(provider, event_type, headers):
            continue
        for pattern in entry.types:
            is_similar = f"{event_type}.".lower().startswith(f"{pattern.lower()}.")
            if is_similar and _log_limiter.allow((provider, pattern)):
                suggestion = event_type[: len(pattern)] + (".*" if event_type[len(pattern) :] else "")
                message = "The handler %s for %r is not called for %s's event type %r. Did you mean %r?"
                name = get_function_name(entry.handler)
                logger.warning(message, name, pattern, provider, event_type, suggestion)


def warn_about_skipped_test(provider: str, event_type: str, headers: Mapping[str, str]) -> None:
    """Log, once per process, that a test event has no handler although a live one would."""
    is_skipped = (
        event_type.startswith(TEST_PREFIX)
        and match_handlers(provider, event_type.removeprefix(TEST_PREFIX), headers)
        and not match_handlers(provider, event_type, headers)
    )
    if is_skipped and _log_limiter.allow(provider):
        message = (
            "No handler is called for %s's event %r, because it is a test. If this server is meant to "
            'handle test events like live ones, add "sandbox": True to the account in INBOUND_SECRETS.'
        )
        logger.warning(message, provider, event_type)


def get_handled_providers() -> frozenset[str]:
    """Return the providers that have a handler."""
    return frozenset(entry.provider for entry in _entries)
