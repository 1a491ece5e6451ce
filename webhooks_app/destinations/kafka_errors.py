"""Convert kafka-python's exceptions into error codes, and keep its log messages out of the project's logs."""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from kafka import errors

from ..core.errors.services.kafka import ERRORS
from ..net.responses import Failure
from ..net.sockets import WAIT

CLIENT_ID: Final = "django-webhooks-app"

# The exceptions that the library raises without an error code from the broker.
_LIBRARY_ERRORS: Final[dict[type[Exception], str]] = {
    errors.KafkaConnectionError: "reset",
    errors.RetriableError: "unavailable",
    errors.CorrelationIdError: "invalid_response",
    errors.KafkaError: "invalid_response",
}

_is_app_call = ContextVar("webhooks_kafka_call", default=False)


class ConnectionFailedError(errors.KafkaError):  # type: ignore[misc]
    """The connection to one broker failed. The cause is already classified."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(*failure)
        self.failure = failure


def classify_error(error: BaseException) -> Failure:
    """Return the error code and detail for an exception. The broker's own message is never included."""
    if isinstance(error, ConnectionFailedError):
        return error.failure
    # kafka-python's timeout and the app's deadline expire at the same time, and either can be raised first.
    if isinstance(error, errors.KafkaTimeoutError | TimeoutError):
        return Failure("timeout", WAIT)
    if isinstance(error, errors.InvalidReceiveError):
        return Failure("invalid_response", "too_large")
    if not isinstance(error, errors.KafkaError):
        return Failure("invalid_response", "malformed")
    if isinstance(error, errors.BrokerResponseError):
        # The library gives the name UNKNOWN to every code that it does not know.
        is_named = error.errno in errors.kafka_errors
        return Failure(*ERRORS.classify(error.message if is_named else error.errno))
    return Failure(next(_LIBRARY_ERRORS[base] for base in type(error).__mro__ if base in _LIBRARY_ERRORS), "")


@contextmanager
def suppress_library_logs() -> Iterator[None]:
    """Discard kafka-python's logs in this block, because they include passwords, event data and responses.

    Other Kafka clients in the same process keep their log messages.
    """
    token = _is_app_call.set(True)
    try:
        yield
    finally:
        _is_app_call.reset(token)


def _is_from_other_client(record: logging.LogRecord) -> bool:
    # The library names its background threads after the client ID.
    return not _is_app_call.get() and CLIENT_ID not in threading.current_thread().name


# Add the filter to each logger, because a filter on the `kafka` logger would not apply to its children.
for _name in list(logging.root.manager.loggerDict):
    if _name.startswith("kafka."):
        logging.getLogger(_name).addFilter(_is_from_other_client)
