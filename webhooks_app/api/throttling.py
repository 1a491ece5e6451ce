"""A DRF throttle that enforces the API's per-minute rate limits."""

import math
from typing import Any, Final

from rest_framework.request import Request
from rest_framework.throttling import BaseThrottle

from ..actions.access.actor import Actor
from ..actions.access.callers import RateLimitStatus, count_requests
from .exceptions import ApiError
from .parsers import get_content_length

# Parsing and validating this many bytes takes about as long as handling one small request.
BYTES_PER_REQUEST: Final = 64 * 1024
# This many events in a batch count as one request, regardless of their size.
EVENTS_PER_REQUEST: Final = 50


class CallerThrottle(BaseThrottle):
    """Apply the rate limits of the API key, its tenant or partner, and each costly operation.

    A large body counts as several requests. The RateLimit headers describe the limit that is closest to being
    reached.
    """

    def allow_request(self, request: Request, view: Any) -> bool:
        """Count the request and return True. Raise ApiError if a limit has already been reached."""
        length = get_content_length(request.META) if view.operation.request else 0
        # An oversized body is never read, so it counts as one request.
        weight = max(1, math.ceil(length / BYTES_PER_REQUEST)) if length <= view.body_limit() else 1
        self.count(request, view, weight)
        return True

    def count(self, request: Request, view: Any, weight: int) -> None:
        """Count `weight` requests. Raise ApiError if a limit has already been reached."""
        limit = count_requests(request.auth, weight, view.operation.id if view.operation.is_expensive else "")
        if limit is None:
            return
        if limit.is_reached:
            raise _limit_error(limit, request.auth, view.operation.id)
        view.headers.update(limit.headers)


def _limit_error(limit: RateLimitStatus, actor: Actor, operation_id: str) -> ApiError:
    """Return an error that names the limit and explains how this caller can avoid it."""
    detail = f"Too many requests. The limit for this {limit.bucket} is {limit.limit} per minute."
    fix = "Retry the request after the number of seconds in Retry-After."
    if operation_id == "createEvent":
        fix += (
            " To send many events, use POST v1/events/batch, "
            f"where up to {EVENTS_PER_REQUEST} count as one request."
        )
    if actor.scope == "platform":
        fix += f' To raise the limit, set WEBHOOKS["API_RATE_LIMITS"]["{limit.bucket}"].'
    return ApiError("rate_limited", detail, fix=fix, details={"bucket": limit.bucket}, headers=limit.headers)
