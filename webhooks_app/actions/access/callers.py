"""Who is calling, as the host says; what tells callers apart; and how often each may call."""

import hashlib
import json
import logging
import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from django.core.cache import cache
from django.http import HttpRequest
from django.utils.module_loading import import_string

from ... import conf
from ...exceptions import ConfigurationError, InvalidActor
from .actor import Actor

logger = logging.getLogger("webhooks_app.api")

MINUTE: Final = 60
# So long after a failure the cache is left alone, and the log: a request must not wait for it each time.
PAUSE: Final = 10.0
# Tests replace it.
now_seconds = time.time


def resolved_actor(request: HttpRequest) -> Actor | None:
    """Return who calls, as the host's own resolver says; None without one, and for whom it does not know.

    It may have gone by a cookie: hold the request to Django's CSRF rules. Raises ConfigurationError when it
    cannot be asked or says what cannot be.
    """
    dotted = conf.current().ACTOR_RESOLVER
    if dotted is None:
        return None
    where = f'WEBHOOKS["ACTOR_RESOLVER"] ({dotted})'
    try:
        resolve: Callable[[HttpRequest], object] = import_string(dotted)
    except ImportError as error:
        raise ConfigurationError(f"{where} cannot be imported: {error}") from error
    try:
        actor = resolve(request)
    except InvalidActor as error:
        raise InvalidActor(f"{where}: {error}") from error
    if actor is not None and not isinstance(actor, Actor):
        kind = type(actor).__name__
        raise InvalidActor(f"{where} returned a {kind}; it must return a webhooks_app.Actor or None")
    return actor


def caller_mark(actor: Actor) -> str:
    """Return what tells callers apart, hashed: cursors, idempotency keys and rate limits are bound to it."""
    who = [actor.kind, actor.id, actor.scope, actor.scope_id, actor.environment]
    return hashlib.sha256(json.dumps(who).encode()).hexdigest()


@dataclass(frozen=True, slots=True)
class Limit:
    """A caller's nearest limit after a request, as the headers `RateLimit-…` tell it.

    ``is_reached`` says that the request is one too many.
    """

    bucket: str
    most: int
    left: int
    reset: int
    is_reached: bool = False

    @property
    def headers(self) -> Mapping[str, str]:
        """What programs are told."""
        told = {"Limit": self.most, "Remaining": max(self.left, 0), "Reset": self.reset}
        more = {"Retry-After": str(self.reset)} if self.is_reached else {}
        return {**{f"RateLimit-{name}": str(value) for name, value in told.items()}, **more}


class _Cache:
    """Counts by the minute in Django's default cache, and leaves it alone for a while after it has failed.

    DRF's own throttles keep a list of times for each caller, which two requests at once overwrite. Here the
    cache counts. LocMemCache, Django's default, counts for each process; Redis and Memcached for all of them.
    """

    away_until = -math.inf

    @classmethod
    def add(cls, key: str, weight: int) -> int | None:
        """Count, and return how many there were in this minute; None without a cache."""
        if time.monotonic() < cls.away_until:
            return None
        try:
            try:
                return int(cache.incr(key, weight))
            except ValueError:
                # Nobody has asked in this minute yet, or somebody is the first at this moment.
                return weight if cache.add(key, weight, 2 * MINUTE) else int(cache.incr(key, weight))
        except Exception:
            cls.away_until = time.monotonic() + PAUSE
            logger.warning(
                "The cache is unavailable, so requests are not counted against the API rate limits.",
                exc_info=True,
            )
            return None


def count_requests(actor: Actor, weight: int = 1, operation: str = "") -> Limit | None:
    """Count a caller's requests, those for a costly operation also apart; return the nearest limit, if any.

    Without a cache every request is allowed.
    """
    now = now_seconds()
    minute, reset = int(now // MINUTE), math.ceil(MINUTE - now % MINUTE)
    limits, counted = conf.current().API_RATE_LIMITS, []
    caller = caller_mark(actor)
    buckets = [("operation", f"{caller} {operation}")] if operation else []
    buckets.append(("key", caller))
    if actor.scope_id is not None:
        buckets.append((actor.scope, actor.scope_id))
    for bucket, who in buckets:
        if bucket not in limits:
            continue
        mark = hashlib.sha256(who.encode("utf-8", "surrogatepass")).hexdigest()[:32]
        total = _Cache.add(f"webhooks:{bucket}:{mark}:{minute}", weight)
        if total is None:
            return None
        most, left = limits[bucket], limits[bucket] - total
        # What is left need not suffice, or a large body could never pass a low limit.
        if left + weight <= 0:
            return Limit(bucket, most, left, reset, is_reached=True)
        counted.append(Limit(bucket, most, left, reset))
    return min(counted, key=lambda each: each.left / each.most, default=None)
