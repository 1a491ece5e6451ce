"""Support for `Idempotency-Key`: a retried POST returns the original response without running again.

A request *claims* its key by creating an IdempotencyRecord before the action runs, and stores its response in
that record afterward. Each step has its own transaction, so that the action's transactions stay short.

If the process dies between the two steps, the record stays in progress, and it is unknown whether the action
took effect. After `CLAIM_TIMEOUT`, the next request with that key runs the action.
"""

import json
import logging
import re
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from django.db import Error, IntegrityError, connections, transaction
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.utils.encoding import escape_uri_path
from rest_framework.exceptions import ParseError
from rest_framework.response import Response
from rest_framework.status import HTTP_503_SERVICE_UNAVAILABLE

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.callers import hash_caller
from ..actions.access.quotas import charge
from ..core.json.numbers import HashingEncoder
from ..db import transactions
from ..destinations.encryption import get_fingerprints
from ..exceptions import Conflict, InvalidRequest, QuotaExceeded
from ..models import IdempotencyRecord, RateBucket
from ..pipeline.emitting.quotas import ROW_BYTES
from ..pipeline.sending.manual import MAX_MANUAL_TIMEOUT_SECONDS
from .exceptions import ApiError
from .schema import IDEMPOTENCY_KEY_HEADER, IDEMPOTENCY_KEY_PATTERN, MAX_IDEMPOTENCY_KEY_LENGTH, Operation
from .stored_responses import replay_response, serialize_response

logger = logging.getLogger("webhooks_app.api")

# After this time, a claim is treated as abandoned. The value is the longest that a request can take to
# acquire locks, wait for a receiver and record the result.
CLAIM_TIMEOUT: Final = timedelta(seconds=MAX_MANUAL_TIMEOUT_SECONDS + 30)
_VALID_KEY: Final = re.compile(IDEMPOTENCY_KEY_PATTERN)
_MAX_PATH_LENGTH: Final = 512
_FINGERPRINT_PURPOSE: Final = "idempotent requests"
_WRITE_STATEMENT: Final = re.compile(
    r"\s*(INSERT|UPDATE|DELETE|WITH\b.*\b(INSERT|UPDATE|DELETE))\b", re.I | re.S
)
# Updates to rate limit counters do not count as changes made by the request.
_RATE_LIMIT_TABLE: Final = RateBucket._meta.db_table

State = IdempotencyRecord.State


class AlreadyProcessed(Exception):
    """Raised when the request has already been processed. `response` is the stored response."""

    def __init__(self, response: HttpResponseBase) -> None:
        super().__init__()
        self.response = response


@dataclass(slots=True)
class HeldKey:
    """An idempotency key that the current request holds while it runs.

    Attributes:
        has_written: Whether the request executed a write statement, even if the write was not committed.
        has_committed_write: Whether a write is known to be committed. This stays False if the transaction or
            savepoint is rolled back, or if the connection is lost during COMMIT.
    """

    record: IdempotencyRecord
    operation: Operation
    actor: Actor
    has_written: bool = False
    has_committed_write: bool = False

    def track_writes(self) -> AbstractContextManager[None]:
        """Return a context manager that tracks the request's database writes."""
        return connections[conf.current().DATABASE].execute_wrapper(self._execute_and_track)

    def finish(self, response: Response) -> None:
        """Store the response, or release the key if the request failed without changing anything."""
        connection = connections[conf.current().DATABASE]
        try:
            self._store_or_release(response)
        except Error:
            # The request may have lost its database connection, so reconnect and try once more.
            if not connection.in_atomic_block:
                connection.close_if_unusable_or_obsolete()
            try:
                self._store_or_release(response)
            except Error:
                # The action has already run, so the caller still gets its response.
                logger.exception("Could not store the response to an idempotent request.")

    def _store_or_release(self, response: Response) -> None:
        # This matches no row if another request has taken over the key.
        claimed_record = _get_records().filter(
            pk=self.record.pk, state=State.IN_PROGRESS, started_at=self.record.started_at
        )
        if response.status_code < 400 or self.has_committed_write:
            columns = serialize_response(response, self.operation)
            with transaction.atomic(using=conf.current().DATABASE):
                # The action has already run, so store the response even if it exceeds the storage quota. The
                # caller's next request is rejected instead. The first ROW_BYTES were charged when the record
                # was inserted.
                if claimed_record.update(state=State.COMPLETED, **columns):
                    with suppress(QuotaExceeded):
                        charge(self.actor, max(0, len(columns["body"]) - ROW_BYTES), overdraw=True)
        # Release the key, unless the request executed a write and then failed with a 503. That write may have
        # been committed, so the key stays in progress until the claim times out.
        elif not (self.has_written and response.status_code == HTTP_503_SERVICE_UNAVAILABLE):
            claimed_record.delete()

    def _execute_and_track(self, execute: Callable[..., Any], sql: Any, *rest: Any) -> Any:
        result = execute(sql, *rest)
        if _WRITE_STATEMENT.match(str(sql)) and _RATE_LIMIT_TABLE not in str(sql):
            self.has_written = True
            # In autocommit mode, the write is already committed and Django runs the callback immediately.
            transaction.on_commit(self._mark_committed, using=conf.current().DATABASE, robust=True)
        return result

    def _mark_committed(self) -> None:
        self.has_committed_write = True


def get_idempotency_key(request: HttpRequest) -> str | None:
    """Return the Idempotency-Key header, or None. Raise InvalidRequest if it is malformed."""
    key: str | None = request.META.get("HTTP_IDEMPOTENCY_KEY")
    if key is not None and not _VALID_KEY.fullmatch(key):
        text = f"Must be 1 to {MAX_IDEMPOTENCY_KEY_LENGTH} printable ASCII characters."
        raise InvalidRequest([(IDEMPOTENCY_KEY_HEADER, text)], code="invalid_idempotency_key")
    return key


def claim(key: str, request: HttpRequest, actor: Actor, *, operation: Operation, payload: Any) -> HeldKey:
    """Claim an idempotency key for this request.

    Args:
        payload: The parsed body, so that differences in JSON formatting are ignored.

    Raises:
        AlreadyProcessed: The request has a stored response.
        Conflict: The key was used for a different request (`idempotency_conflict`).
        ApiError: The same request is still running (`request_in_progress`).
        QuotaExceeded: The caller is far over its storage quota.
    """
    now, path = transactions.db_now(), escape_uri_path(request.path)
    # The fingerprint is a keyed hash of the whole request, including its secrets. The hash also covers the
    # caller, so that another caller cannot confirm a guessed secret by producing the same fingerprint.
    caller = hash_caller(actor)
    query = request.META.get("QUERY_STRING", "")
    serialized = _serialize([caller, key, request.method, path, query, payload])
    fingerprints = get_fingerprints(_FINGERPRINT_PURPOSE)
    values = {
        "method": request.method,
        "path": path[:_MAX_PATH_LENGTH],
        "fingerprint": fingerprints.compute(serialized),
        "state": State.IN_PROGRESS,
        "started_at": now,
        "expires_at": now + IdempotencyRecord.RETENTION_PERIOD,
    }
    existing = _get_records().filter(caller=caller, key=key).first()
    if existing is None:
        new_record = IdempotencyRecord(caller=caller, key=key, **values)
        return HeldKey(_insert_record(actor, new_record), operation, actor)
    if existing.expires_at > now:
        is_same_request = fingerprints.matches(existing.fingerprint, serialized)
        if is_same_request is None:
            # The fingerprint cannot be checked without its master key. A repeated request must not run twice,
            # so treat a request with the same method and path as a repeat.
            is_same_request = (existing.method, existing.path) == (values["method"], values["path"])
        if not is_same_request:
            raise Conflict("The key was used for a different request", code="idempotency_conflict")
        if existing.state == State.COMPLETED:
            raise AlreadyProcessed(replay_response(existing, request, operation))
        if now - existing.started_at < CLAIM_TIMEOUT:
            raise _build_in_progress_error()
    return HeldKey(_take_over_record(existing, values), operation, actor)


def _serialize(value: Any) -> bytes:
    try:
        return json.dumps(value, cls=HashingEncoder, sort_keys=True, separators=(",", ":")).encode()
    except RecursionError:
        raise ParseError("Nested too deeply.") from None


def _insert_record(actor: Actor, record: IdempotencyRecord) -> IdempotencyRecord:
    alias = conf.current().DATABASE
    try:
        with transaction.atomic(using=alias):
            record.save(using=alias, force_insert=True)
            charge(actor, ROW_BYTES, overdraw=True)
    except IntegrityError:
        raise _build_in_progress_error() from None
    return record


def _take_over_record(existing: IdempotencyRecord, values: Mapping[str, Any]) -> IdempotencyRecord:
    """Reuse an abandoned or expired record. Only one of several concurrent requests succeeds."""
    unchanged_record = _get_records().filter(
        pk=existing.pk, started_at=existing.started_at, state=existing.state
    )
    if not unchanged_record.update(**values, status=None, headers={}, body=None):
        raise _build_in_progress_error()
    existing.started_at = values["started_at"]
    return existing


def _build_in_progress_error() -> ApiError:
    return ApiError("request_in_progress", headers={"Retry-After": "1"})


def _get_records() -> QuerySet[IdempotencyRecord]:
    return IdempotencyRecord.objects.all()
