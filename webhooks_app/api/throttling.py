"""How many requests a caller may send in a minute, as a throttle of DRF's."""

import math
from typing import Any, Final

from rest_framework.request import Request
from rest_framework.throttling import BaseThrottle

from ..actions.access.actor import Actor
from ..actions.access.callers import Limit, count_requests
from .exceptions import ApiError
from .parsers import length_of

# So much of a body takes as long to read and check as a small request in all.
BODY_BYTES: Final = 64 * 1024
# And so many events of a batch, however small.
EVENTS: Final = 50


class CallerThrottle(BaseThrottle):
    """Limits for the key, its tenant or partner, and each costly operation; a large body counts as several.

    Sets the headers of the limit that is nearest.
    """

    def allow_request(self, request: Request, view: Any) -> bool:
        """Count the request and return True; raise ApiError when a limit had been reached before."""
        length = length_of(request.META) if view.operation.request else 0
        # What is above the limit of its path is not read.
        weight = max(1, math.ceil(length / BODY_BYTES)) if length <= view.body_limit() else 1
        self.count(request, view, weight)
        return True

    def count(self, request: Request, view: Any, weight: int) -> None:
        """Count so many requests. Raises ApiError when a limit had been reached before."""
        limit = count_requests(request.auth, weight, view.operation.id if view.operation.costly else "")
        if limit is None:
            return
        if limit.is_reached:
            raise _limit_error(limit, request.auth, view.operation.id)
        view.headers.update(limit.headers)


def _limit_error(limit: Limit, actor: Actor, operation_id: str) -> ApiError:
    """Return an error that names the limit and explains how this caller can avoid it."""
    detail = f"Too many requests. The limit for this {limit.bucket} is {limit.most} per minute."
    fix = "Retry the request after the number of seconds in Retry-After."
    if operation_id == "createEvent":
        fix += f" To send many events, use POST v1/events/batch, where up to {EVENTS} count as one request."
    if actor.scope == "platform":
        fix += f' To raise the limit, set WEBHOOKS["API_RATE_LIMITS"]["{limit.bucket}"].'
    return ApiError("rate_limited", detail, fix=fix, details={"bucket": limit.bucket}, headers=limit.headers)
