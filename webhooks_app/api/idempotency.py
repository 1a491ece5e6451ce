"""`Idempotency-Key`: a POST that is sent again does nothing again and gets the first one's answer.

The record is written before the action, in a transaction of its own, and completed after it: actions keep
their short transactions. A process that dies in between leaves the key in progress; after the longest time
that a request may take the next one with it acts, because then nobody can tell whether the first one did.
"""

import hashlib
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
from ..actions.access.callers import caller_mark
from ..actions.access.quotas import charge
from ..core.json_numbers import HashingEncoder
from ..db import transactions
from ..destinations.sealing import fingerprints
from ..exceptions import Conflict, InvalidRequest, QuotaExceeded
from ..models import IdempotencyRecord, RateBucket
from ..pipeline.manual import LONGEST_WAIT
from ..pipeline.quotas import ROW
from .exceptions import ApiError
from .schema import IDEMPOTENCY_KEY, KEY_PATTERN, MAX_KEY, Operation
from .stored_answers import repeated, stored

logger = logging.getLogger("webhooks_app.api")

# No request takes longer: it waits for a receiver, before that for locks, and then to note the outcome.
TAKEN_FOR_DEAD: Final = timedelta(seconds=LONGEST_WAIT + 30)
_KEY: Final = re.compile(KEY_PATTERN)
_MAX_PATH: Final = 512
_PURPOSE: Final = "idempotent requests"
_WRITE: Final = re.compile(r"\s*(INSERT|UPDATE|DELETE|WITH\b.*\b(INSERT|UPDATE|DELETE))\b", re.I | re.S)
# Book-keeping about the request itself is no change that it made.
_BUDGETS: Final = RateBucket._meta.db_table

State = IdempotencyRecord.State


class Repeated(Exception):
    """The request was carried out before; `response` is its answer."""

    def __init__(self, response: HttpResponseBase) -> None:
        super().__init__()
        self.response = response


@dataclass(slots=True)
class Claim:
    """A key that this request holds while it acts.

    Was a write ``attempted``, and is one there to stay (``committed``)? One that is rolled back, alone or
    with its savepoint, does not stay. When the database is lost while it answers a COMMIT, nobody knows.
    """

    row: IdempotencyRecord
    operation: Operation
    actor: Actor
    attempted: bool = False
    committed: bool = False

    def watching(self) -> AbstractContextManager[None]:
        """Return the context in which the request's writes are noticed."""
        return connections[conf.current().DATABASE].execute_wrapper(self._execute)

    def settle(self, response: Response) -> None:
        """Keep the response; forget the key when the request failed without having changed anything."""
        connection = connections[conf.current().DATABASE]
        try:
            self._settle(response)
        except Error:
            # The request may have lost its connection.
            if not connection.in_atomic_block:
                connection.close_if_unusable_or_obsolete()
            try:
                self._settle(response)
            except Error:
                # What was done is done; the caller gets the response all the same.
                logger.exception("the answer to an idempotent request could not be kept")

    def _settle(self, response: Response) -> None:
        # Unless somebody took it over meanwhile.
        mine = _records().filter(pk=self.row.pk, state=State.IN_PROGRESS, started_at=self.row.started_at)
        if response.status_code < 400 or self.committed:
            kept = stored(response, self.operation)
            with transaction.atomic(using=conf.current().DATABASE):
                # What it was done for is done, room or not; the next request is refused.
                if mine.update(state=State.COMPLETED, **kept):
                    with suppress(QuotaExceeded):
                        charge(self.actor, max(0, len(kept["body"]) - ROW), overdraw=True)
        # Lost while it committed, perhaps: whether to act again is asked when the key counts as stuck.
        elif not (self.attempted and response.status_code == HTTP_503_SERVICE_UNAVAILABLE):
            mine.delete()

    def _execute(self, execute: Callable[..., Any], sql: Any, *rest: Any) -> Any:
        result = execute(sql, *rest)
        if _WRITE.match(str(sql)) and _BUDGETS not in str(sql):
            self.attempted = True
            # Without a transaction Django calls it at once, which is when such a write is committed.
            transaction.on_commit(self._commit, using=conf.current().DATABASE, robust=True)
        return result

    def _commit(self) -> None:
        self.committed = True


def key_of(request: HttpRequest) -> str | None:
    """Return the request's key, None without one. Raises InvalidRequest (`invalid_idempotency_key`)."""
    key: str | None = request.META.get("HTTP_IDEMPOTENCY_KEY")
    if key is not None and not _KEY.fullmatch(key):
        text = f"Must be 1 to {MAX_KEY} printable ASCII characters."
        raise InvalidRequest([(IDEMPOTENCY_KEY, text)], code="invalid_idempotency_key")
    return key


def claim(key: str, request: HttpRequest, actor: Actor, *, operation: Operation, payload: Any) -> Claim:
    """Take the key for this request.

    Args:
        payload: the body as parsed; two spellings of one JSON value are the same request.

    Raises:
        Repeated: with the answer that the same request got before.
        Conflict: `idempotency_conflict`, the key belongs to another request.
        ApiError: `request_in_progress`, the same request is being carried out at this moment.
        QuotaExceeded: the caller's keys have written far too much.
    """
    now, path = transactions.db_now(conf.current().DATABASE), escape_uri_path(request.path)
    # All that makes a request the same as another, its secrets included; and whose it is, or the guesses of
    # somebody else would get the same fingerprint.
    mark = caller_mark(actor)
    content = [request.method, path, request.META.get("QUERY_STRING", ""), payload]
    serialized = _serialize([mark, key, *content], HashingEncoder)
    asked = {
        "method": request.method,
        "path": path[:_MAX_PATH],
        "fingerprint": fingerprints(_PURPOSE).of(serialized),
        "state": State.IN_PROGRESS,
        "started_at": now,
        "expires_at": now + IdempotencyRecord.KEPT,
    }
    found = _records().filter(caller=mark, key=key).first()
    if found is None:
        new = IdempotencyRecord(caller=mark, key=key, **asked)
        return Claim(_insert(actor, new), operation, actor)
    if found.expires_at > now:
        same = _matches(found, serialized, content)
        if same is None:
            # Version 0.2.0 cleared the fingerprint, or its master key has been removed. A repeated request
            # must not run twice, so the method and path decide.
            same = (found.method, found.path) == (asked["method"], asked["path"])
        if not same:
            raise Conflict("The key was used for a different request", code="idempotency_conflict")
        if found.state == State.COMPLETED:
            raise Repeated(repeated(found, request, operation))
        if now - found.started_at < TAKEN_FOR_DEAD:
            raise _in_progress()
    return Claim(_take_over(found, asked), operation, actor)


def _serialize(value: Any, encoder: type[json.JSONEncoder] = json.JSONEncoder) -> bytes:
    try:
        return json.dumps(value, cls=encoder, sort_keys=True, separators=(",", ":")).encode()
    except RecursionError:
        raise ParseError("Nested too deeply.") from None


def _matches(record: IdempotencyRecord, serialized: bytes, content: list[Any]) -> bool | None:
    """Return whether `record` was created for this request, or None if its fingerprint cannot be checked."""
    if record.fingerprint and "." not in record.fingerprint:
        # Version 0.1.0 stored an unkeyed digest.
        return record.fingerprint == hashlib.sha256(_serialize(content)).hexdigest()
    keyed = fingerprints(_PURPOSE)
    if keyed.matches(record.fingerprint, serialized):
        return True
    # Version 0.2.0 rounded numbers to doubles first.
    return keyed.matches(record.fingerprint, _serialize([record.caller, record.key, *content]))


def _insert(actor: Actor, row: IdempotencyRecord) -> IdempotencyRecord:
    alias = conf.current().DATABASE
    try:
        with transaction.atomic(using=alias):
            row.save(using=alias, force_insert=True)
            charge(actor, ROW, overdraw=True)
    except IntegrityError:
        raise _in_progress() from None
    return row


def _take_over(found: IdempotencyRecord, asked: Mapping[str, Any]) -> IdempotencyRecord:
    """Begin anew with a record that is stuck or expired; one of those who try at once gets it."""
    same = _records().filter(pk=found.pk, started_at=found.started_at, state=found.state)
    if not same.update(**asked, status=None, headers={}, body=None):
        raise _in_progress()
    found.started_at = asked["started_at"]
    return found


def _in_progress() -> ApiError:
    return ApiError("request_in_progress", headers={"Retry-After": "1"})


def _records() -> QuerySet[IdempotencyRecord]:
    return IdempotencyRecord.objects.using(conf.current().DATABASE)
