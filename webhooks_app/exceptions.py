"""The exceptions that webhooks_app raises.

    WebhooksError
    ├── ConfigurationError
    │   └── InvalidActor
    ├── EmitError
    │   ├── OutboxError
    │   └── InvalidEvent
    │       └── EventTooLarge
    └── ActionError
        ├── InvalidRequest
        ├── NotFound
        ├── PermissionDenied
        ├── Conflict
        ├── LimitReached
        ├── TooManyRequests
        ├── QuotaExceeded
        └── OutOfResources
            └── ProxyUnavailable

Every exception has a machine-readable `code`. Some also subclass the matching built-in exception.
"""

from collections.abc import Sequence

from .core.text.untrusted import escape_unprintable

__all__ = [
    "ActionError",
    "ConfigurationError",
    "Conflict",
    "EmitError",
    "EventTooLarge",
    "InvalidActor",
    "InvalidEvent",
    "InvalidRequest",
    "LimitReached",
    "NotFound",
    "OutOfResources",
    "OutboxError",
    "PermissionDenied",
    "ProxyUnavailable",
    "QuotaExceeded",
    "TooManyRequests",
    "WebhooksError",
]


class WebhooksError(Exception):
    """The base class of the app's exceptions."""

    code = "webhooks_error"


class ConfigurationError(WebhooksError):
    """The WEBHOOKS setting is invalid. The system checks list every problem."""

    code = "configuration"


class InvalidActor(ConfigurationError, ValueError):
    """An Actor has an invalid value, or ACTOR_RESOLVER returned an invalid result."""

    code = "invalid_actor"


class EmitError(WebhooksError):
    """The event was not recorded."""

    code = "emit"


class OutboxError(EmitError, RuntimeError):
    """The outbox cannot be used, for example because emit() was called outside transaction.atomic()."""

    code = "outbox_outside_transaction"


class InvalidEvent(EmitError, ValueError):
    """An argument of emit() is invalid.

    Args:
        path: The value's JSON Pointer (`/data/lines/3/price`) or the argument's name (`tenant`).
        message: A description of the problem and the expected value.
    """

    code = "invalid_event"

    def __init__(self, path: str, message: str) -> None:
        super().__init__(f"{path}: {message}")
        self.path = path
        self.message = message


class EventTooLarge(InvalidEvent):
    """The event's JSON body, including the envelope around its data, is larger than MAX_BODY_BYTES."""

    code = "payload_too_large"


class ActionError(WebhooksError):
    """An operation, such as creating an endpoint, was rejected. Nothing was changed.

    Args:
        message: A description of the problem.
        code: A machine-readable code. Defaults to the class's code.
        fix: How the caller can resolve the problem.
    """

    code = "action_refused"
    retryable = False

    def __init__(self, message: str, *, code: str | None = None, fix: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.code = code or type(self).code
        self.fix = fix

    @property
    def full_message(self) -> str:
        """The message and the suggested fix, for display to users."""
        return escape_unprintable(f"{self.message}. {self.fix}".strip())


class InvalidRequest(ActionError, ValueError):
    """One or more values are invalid.

    Args:
        errors: Pairs of a field path, such as `url` or `headers/0/name`, and a message.
    """

    code = "invalid_request"

    def __init__(self, errors: Sequence[tuple[str, str]], *, code: str | None = None, fix: str = "") -> None:
        super().__init__("; ".join(f"{path}: {message}" for path, message in errors), code=code, fix=fix)
        self.errors = list(errors)


class NotFound(ActionError, LookupError):
    """The object does not exist or is outside the caller's scope."""

    code = "not_found"


class PermissionDenied(ActionError):
    """The caller lacks a permission.

    Args:
        required: The names of the missing permissions, if applicable.
    """

    code = "permission_denied"

    def __init__(
        self, message: str, *, required: Sequence[str] = (), code: str | None = None, fix: str = ""
    ) -> None:
        super().__init__(message, code=code, fix=fix)
        self.required = list(required)


class Conflict(ActionError):
    """The action conflicts with the object's current state."""

    code = "conflict"


class LimitReached(ActionError):
    """The tenant, partner or platform has reached the maximum number of endpoints."""

    code = "webhook_limit_reached"


class TooManyRequests(ActionError):
    """Too many slow operations are in progress. The request can be retried later.

    Args:
        limit: The limit that was reached. `waiting` means that the caller has used up the time that it may
            spend on slow operations. `process` means that the web process is running too many of them.
        retry_after: The number of seconds to wait before retrying.
    """

    code = "rate_limited"
    retryable = True

    def __init__(self, message: str, *, limit: str, retry_after: int) -> None:
        super().__init__(message, fix=f"Retry the request in {retry_after} s.")
        self.limit = limit
        self.retry_after = retry_after


class QuotaExceeded(ActionError):
    """The action would exceed the storage quota of the actor's tenant or partner.

    Args:
        retry_after: The number of seconds until enough quota is available.
    """

    code = "storage_quota_exceeded"
    retryable = True

    def __init__(self, message: str, *, retry_after: int, code: str | None = None, fix: str = "") -> None:
        super().__init__(message, code=code, fix=fix)
        self.retry_after = retry_after


class OutOfResources(ActionError):
    """Nothing was sent because this process lacks something, such as file descriptors or threads."""

    code = "unavailable"

    def __init__(self, message: str = "the server has no files or threads left for new connections") -> None:
        super().__init__(message)


class ProxyUnavailable(OutOfResources):
    """Nothing was sent because the proxy in PROXY_URL is unavailable."""

    def __init__(self) -> None:
        super().__init__("the outbound proxy is unavailable")
