"""Pages by keyset: the rows after the last key seen, newest first; none skipped, none doubled, no count.

DRF's CursorPagination lets callers change its cursors, and reads a whole table for a filter that few rows
pass. Here a cursor is signed for one caller, list and set of filters, and is good for a day; and a filtered
page looks at so many rows at most, then ends, short or empty, with a cursor.
"""

import hashlib
import json
import time
from collections.abc import Callable, Sequence
from datetime import timedelta
from itertools import accumulate
from typing import Any, Final

from django.core.signing import BadSignature, SignatureExpired, Signer, TimestampSigner
from django.db.models import Q, QuerySet
from drf_spectacular.plumbing import append_meta
from rest_framework.exceptions import ValidationError
from rest_framework.pagination import BasePagination
from rest_framework.request import Request
from rest_framework.response import Response

from ..actions.access.callers import caller_mark
from ..core.times import is_age
from ..db.keyset import Key, Part, between
from .exceptions import ApiError

DEFAULT_LIMIT: Final = 25
MAX_LIMIT: Final = 100
GOOD_FOR: Final = timedelta(hours=24)
MAX_CURSOR: Final = 500
MAX_WEIGHT: Final = 262_144


class KeysetPagination(BasePagination):
    """Pages of a queryset in its own order, which is descending and unique; without one, the newest first.

    ``part``    the rows that a page looks at; None = all
    ``weight``  of a row; a page ends early where its rows are heavy
    """

    part: Part | None = None
    weight: Callable[[Any], int] = staticmethod(lambda row: 0)
    next_cursor: str | None = None

    def paginate_queryset(self, queryset: QuerySet[Any], request: Request, view: Any = None) -> list[Any]:
        """Return the rows of the page that the query asks for."""
        keys = [str(name).removeprefix("-") for name in queryset.query.order_by] or ["pk"]

        def read(last: Key | None, limit: int) -> tuple[list[Any], Key | None]:
            among, lowest = (Q(), None) if self.part is None else self.part(last, limit)
            rows = queryset.filter(among, between(keys, last, lowest))
            found = list(rows.order_by(*(f"-{key}" for key in keys))[: limit + 1])
            limit = self._fitting(found, limit)
            if len(found) > limit:
                lowest = [getattr(found[limit - 1], name) for name in keys]
            return found[:limit], lowest

        return self.paginate(read, request, view)

    def _fitting(self, rows: Sequence[Any], limit: int) -> int:
        """Return how many rows the page takes, the first in any case."""
        weights = accumulate(map(self.weight, rows[:limit]))
        return max(1, sum(weight <= MAX_WEIGHT for weight in weights)) if rows else limit

    def paginate(
        self, read: Callable[[Key | None, int], tuple[list[Any], Key | None]], request: Request, view: Any
    ) -> list[Any]:
        """Return what `read` finds after a key, up to a limit; it returns the last key too, None at the end.

        Raises ValidationError for a cursor that this list did not give out, ApiError for one that is too old.
        """
        filters = sorted((name, _filter_text(name, value, request)) for name, value in view.filters.items())
        mark = hashlib.sha256(json.dumps([caller_mark(request.auth), request.path, filters]).encode())
        signer = TimestampSigner(salt=f"webhooks_app.api.cursor.3 {mark.hexdigest()}", sep=".")
        cursor = view.query.get("cursor")
        try:
            last = None if cursor is None else _read_cursor(cursor, signer, request, view)
        except SignatureExpired:
            raise ApiError("cursor_expired") from None
        except BadSignature:
            message = "Must be a next_cursor of this list, with the same filters and the same key."
            raise ValidationError({"cursor": [message]}) from None
        found, following = read(last, view.query["limit"])
        if following is not None:
            plain = [part if isinstance(part, int) else str(part) for part in following]
            self.next_cursor = signer.sign_object(plain)
        return found

    def get_paginated_response(self, data: Any) -> Response:
        """Return the page with the cursor of the next one."""
        return Response({"data": data, "next_cursor": self.next_cursor})

    def get_paginated_response_schema(self, schema: Any) -> dict[str, Any]:
        """Return what the OpenAPI document says of a page."""
        text = "The `cursor` of the next page. Null on the last page only; others may be short or empty."
        cursor = append_meta({"type": "string", "minLength": 1}, {"nullable": True, "description": text})
        members = {"data": schema, "next_cursor": cursor}
        about = "A page of results."
        return {"type": "object", "description": about, "properties": members, "required": list(members)}


def _filter_text(lookup: str, value: Any, request: Request) -> str:
    """Return the text to sign for a filter. An age such as `7d` is a different time on every page."""
    parameter = {"gte": "since", "lt": "until"}.get(lookup.rpartition("__")[2], "")
    given: str = request.query_params.get(parameter, "")
    return given if is_age(given) else str(value)


def _read_cursor(cursor: str, signer: TimestampSigner, request: Request, view: Any) -> Key:
    """Return the key that a cursor contains. Raise BadSignature or SignatureExpired if it is not valid."""
    try:
        return list(signer.unsign_object(cursor, max_age=GOOD_FOR))
    except SignatureExpired:
        raise
    except BadSignature:
        return _read_legacy_cursor(cursor, request, view)


def _read_legacy_cursor(cursor: str, request: Request, view: Any) -> Key:
    """Read a cursor issued by version 0.1.0, so that a client can continue paging after an upgrade."""
    key, fingerprint, issued_at = Signer(salt="webhooks_app.api.cursor.2", sep=".").unsign_object(cursor)
    # That version identified filters by query parameter instead of by column, and normalized these three.
    fields = view.operation.query().fields
    filters = sorted(
        (
            name,
            str(fields[name].run_validation(value)) if name in ("since", "until", "http_status") else value,
        )
        for name, value in request.query_params.items()
        if name not in ("limit", "cursor")
    )
    listing = json.dumps([caller_mark(request.auth), request.path, filters])
    if fingerprint != hashlib.sha256(listing.encode()).hexdigest()[:32]:
        raise BadSignature("The cursor belongs to a different caller, list or set of filters.")
    if time.time() - issued_at > GOOD_FOR.total_seconds():
        raise SignatureExpired("The cursor has expired.")
    return list(key)
