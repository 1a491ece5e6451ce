"""Keyset pagination, newest first. It never skips or duplicates rows and does not count them.

A *key* is a row's values for the ordering columns, such as its `occurred_at` and its ID. A cursor contains
the key after which the next page starts.

DRF's CursorPagination lets callers modify cursors, and scans a whole table if a filter matches few rows.
Here, a cursor is signed for one caller, list and set of filters, and is valid for a day. The query for a
filtered page scans a limited number of rows, so the page can be short or empty and still have a next cursor.
"""

import hashlib
import json
from collections.abc import Callable, Sequence
from datetime import timedelta
from itertools import accumulate
from typing import Any, Final

from django.core.signing import BadSignature, SignatureExpired, TimestampSigner
from django.db.models import Q, QuerySet
from drf_spectacular.plumbing import append_meta
from rest_framework.exceptions import ValidationError
from rest_framework.pagination import BasePagination
from rest_framework.request import Request
from rest_framework.response import Response

from ..actions.access.callers import hash_caller
from ..core.text.times import is_age
from ..db.keyset import Key, ScanLimiter, build_range_filter, skip_empty_pages
from .exceptions import ApiError

DEFAULT_LIMIT: Final = 25
MAX_LIMIT: Final = 100
CURSOR_LIFETIME: Final = timedelta(hours=24)
MAX_CURSOR_LENGTH: Final = 500
MAX_PAGE_BYTES: Final = 262_144


class KeysetPagination(BasePagination):
    """Paginate a queryset by its ordering, which must be descending and unique. The default is `-pk`.

    Attributes:
        scan_limiter: Limits the rows that one page scans. None means no limit.
        should_skip_empty_pages: Takes the cursor's key, and returns whether to keep scanning while no row
            matches.
        estimate_row_bytes: Estimates a row's size in the response. A page ends early when it reaches
            `MAX_PAGE_BYTES`.
        warnings: Explanations of why the result of a search may be incomplete.
    """

    scan_limiter: ScanLimiter | None = None
    should_skip_empty_pages: Callable[[Key | None], bool] = staticmethod(lambda last_key: False)
    estimate_row_bytes: Callable[[Any], int] = staticmethod(lambda row: 0)
    warnings: Sequence[str] = ()
    next_cursor: str | None = None

    def paginate_queryset(self, queryset: QuerySet[Any], request: Request, view: Any = None) -> list[Any]:
        """Return the rows of the requested page."""
        columns = [str(name).removeprefix("-") for name in queryset.query.order_by] or ["pk"]

        def read_page(last_key: Key | None, limit: int) -> tuple[list[Any], Key | None]:
            # The next page starts where the scan ends, unless this page fills up first.
            scan_range, next_key = (
                (Q(), None) if self.scan_limiter is None else self.scan_limiter(last_key, limit)
            )
            rows = queryset.filter(scan_range, build_range_filter(columns, last_key, next_key))
            results = list(rows.order_by(*(f"-{column}" for column in columns))[: limit + 1])
            limit = self._count_fitting_rows(results, limit)
            if len(results) > limit:
                next_key = [getattr(results[limit - 1], name) for name in columns]
            return results[:limit], next_key

        return self.paginate(read_page, request, view)

    def _count_fitting_rows(self, rows: Sequence[Any], limit: int) -> int:
        """Return how many rows fit in the page. The first row is always included."""
        running_totals = accumulate(map(self.estimate_row_bytes, rows[:limit]))
        return max(1, sum(total <= MAX_PAGE_BYTES for total in running_totals)) if rows else limit

    def paginate(
        self,
        read_page: Callable[[Key | None, int], tuple[list[Any], Key | None]],
        request: Request,
        view: Any,
    ) -> list[Any]:
        """Return the page that `read_page` loads, and set `next_cursor`.

        `read_page` takes the previous page's last key and a limit. It returns the rows and the key to
        continue from, which is None on the last page.

        Raise ValidationError if the cursor was not issued for this list, or ApiError if it has expired.
        """
        filters = sorted(
            (name, _format_filter_for_signing(name, value, request)) for name, value in view.filters.items()
        )
        listing_hash = hashlib.sha256(json.dumps([hash_caller(request.auth), request.path, filters]).encode())
        signer = TimestampSigner(salt=f"webhooks_app.api.cursor.3 {listing_hash.hexdigest()}", sep=".")
        cursor = view.query.get("cursor")
        try:
            last_key = None if cursor is None else signer.unsign_object(cursor, max_age=CURSOR_LIFETIME)
        except SignatureExpired:
            raise ApiError("cursor_expired") from None
        except BadSignature:
            message = "Must be a next_cursor of this list, used with the same filters and the same API key."
            raise ValidationError({"cursor": [message]}) from None
        limit = view.query["limit"]
        if self.should_skip_empty_pages(last_key):
            results, next_key = skip_empty_pages(lambda key: read_page(key, limit), last_key)
        else:
            results, next_key = read_page(last_key, limit)
        if next_key is not None:
            json_key = [part if isinstance(part, int) else str(part) for part in next_key]
            self.next_cursor = signer.sign_object(json_key)
        return results

    def get_paginated_response(self, data: Any) -> Response:
        """Return the page with the cursor of the next one."""
        page = {"data": data, "next_cursor": self.next_cursor}
        return Response({**page, "warnings": list(self.warnings)} if self.warnings else page)

    def get_paginated_response_schema(self, schema: Any) -> dict[str, Any]:
        """Return the OpenAPI schema of a page."""
        text = "The `cursor` of the next page. Null only on the last page. Any page can be short or empty."
        cursor = append_meta({"type": "string", "minLength": 1}, {"nullable": True, "description": text})
        properties = {"data": schema, "next_cursor": cursor}
        warnings = {
            "type": "array",
            "items": {"type": "string"},
            "description": "Why the result may be incomplete. Only a search with `q` can have warnings.",
        }
        description = "A page of results."
        return {
            "type": "object",
            "description": description,
            "properties": {**properties, "warnings": warnings},
            "required": list(properties),
        }


def _format_filter_for_signing(lookup: str, value: Any, request: Request) -> str:
    """Return the text that represents a filter in the cursor's signature.

    An age such as `7d` is signed as the caller wrote it, because it resolves to a different time on every
    page.
    """
    parameter = {"gte": "since", "lt": "until"}.get(lookup.rpartition("__")[2], "")
    raw_value: str = request.query_params.get(parameter, "")
    return raw_value if is_age(raw_value) else str(value)
