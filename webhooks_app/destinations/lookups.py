"""Cache the credentials that come from slow services, such as a secret store or AWS STS."""

import logging
import os
import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from time import monotonic
from typing import Final, Generic, TypeVar

from django.db import connections

from ..core.credential_errors import OUTAGE_ERRORS
from ..core.states import AttemptResult
from ..db.deadlines import supervise_connections
from ..exceptions import ActionError

logger = logging.getLogger("webhooks_app.destinations")

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

# How long a delivery waits for a credential. A worker's lease on a delivery lasts for the request timeout
# plus a margin. This wait must stay well below that margin, or the lease could expire and another worker
# could send the delivery again.
TIMEOUT_SECONDS: Final = 5.0
# How long a failed lookup is cached, so that a backlog of deliveries does not flood the service with calls.
FAILURE_CACHE_SECONDS: Final = 5.0
# Only one lookup runs for each key. If a lookup has not returned after this time, the cache assumes that it
# is stuck and allows a new lookup for that key.
ABANDON_SECONDS: Final = 60.0
MAX_THREADS: Final = 64
MAX_ENTRIES: Final = 16_384


class CredentialError(ActionError):
    """A credential could not be obtained. `detail` is a constant from `core.credential_errors`."""

    code = "unavailable"

    def __init__(self, detail: str) -> None:
        super().__init__("a secret of this webhook is unavailable")
        self.detail = detail

    @property
    def result(self) -> AttemptResult:
        """The result of an attempt that needed the credential."""
        error = "secret_unavailable" if self.detail in OUTAGE_ERRORS else "unauthorized"
        return AttemptResult(error=error, detail=self.detail)


class NotCachedError(Exception):
    """The caller cannot wait, and the credential is not in the cache."""


@dataclass(slots=True, repr=False)
class _Lookup(Generic[V]):
    # Callers stop waiting for the lookup at this `monotonic()` time.
    deadline: float
    # After this `monotonic()` time, a new lookup replaces this one.
    expires_at: float
    # The error detail to report while there is no value.
    detail: str
    value: V | None = None
    finished: threading.Event = field(default_factory=threading.Event)


class CredentialCache(Generic[K, V]):
    """A per-process cache in which concurrent requests for one key share one call to `fetch`.

    Each call runs in its own thread, so that a delivery can stop waiting for a hung service before the
    worker's lease on the delivery expires.

    Args:
        fetch: Returns the credential for a key, or raises CredentialError.
        cache_seconds: How long a credential is reused.
        outage_detail: The error detail for a call that does not return in time.
    """

    def __init__(self, fetch: Callable[[K], V], *, cache_seconds: float, outage_detail: str) -> None:
        self._fetch, self._cache_seconds, self._outage_detail = fetch, cache_seconds, outage_detail
        self.clear()
        os.register_at_fork(after_in_child=self.clear)

    def clear(self) -> None:
        """Discard all credentials, and the locks that a forked process may have inherited."""
        self._lock = threading.Lock()
        self._thread_slots = threading.Semaphore(MAX_THREADS)
        self._lookups: dict[K, _Lookup[V]] = {}

    def get(self, key: K, deadline: float | None) -> V:
        """Return a credential, waiting until the `monotonic()` deadline at most.

        Raises:
            CredentialError: The lookup failed or timed out.
            NotCachedError: `deadline` is None, and the result is not known yet.
        """
        with self._lock:
            lookup, now = self._lookups.get(key), monotonic()
            if lookup is None or lookup.expires_at <= now:
                if deadline is None:
                    raise NotCachedError
                lookup = self._start(key, now)
        if not lookup.finished.is_set() and now < lookup.deadline:
            if deadline is None:
                raise NotCachedError
            if not lookup.finished.wait(min(deadline, lookup.deadline) - now):
                logger.warning("A credential lookup timed out (%s).", self._outage_detail)
        if lookup.value is None:
            raise CredentialError(lookup.detail)
        return lookup.value

    def _start(self, key: K, now: float) -> _Lookup[V]:
        if not self._thread_slots.acquire(blocking=False):
            raise CredentialError(self._outage_detail)
        lookup: _Lookup[V] = _Lookup(now + TIMEOUT_SECONDS, now + ABANDON_SECONDS, self._outage_detail)
        try:
            arguments = key, lookup, self._thread_slots
            threading.Thread(target=self._run, args=arguments, name="webhooks-lookup", daemon=True).start()
        except RuntimeError:  # The process has reached its thread limit.
            self._thread_slots.release()
            raise CredentialError(self._outage_detail) from None
        self._lookups.pop(key, None)
        self._evict(now)
        self._lookups[key] = lookup
        return lookup

    def _evict(self, now: float) -> None:
        while self._lookups:
            key, oldest = next(iter(self._lookups.items()))
            if oldest.expires_at > now and len(self._lookups) < MAX_ENTRIES:
                return
            del self._lookups[key]

    def _run(self, key: K, lookup: _Lookup[V], slots: threading.Semaphore) -> None:
        try:
            supervise_connections()
            lookup.value = self._fetch(key)
        except CredentialError as error:
            lookup.detail = error.detail
        finally:
            lookup.expires_at = monotonic() + (
                FAILURE_CACHE_SECONDS if lookup.value is None else self._cache_seconds
            )
            slots.release()
            lookup.finished.set()
            connections.close_all()  # The project's resolver may have used the ORM in this thread.
