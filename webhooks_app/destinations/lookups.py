"""Cache the credentials that come from slow services, such as a secret store or AWS STS."""

import logging
import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from time import monotonic
from typing import Final

from django.db import connections

from ..core.errors.credentials import OUTAGE_ERRORS
from ..core.states import AttemptResult
from ..db.deadlines import supervise_connections
from ..exceptions import ActionError
from ..runtime.cache import Lookup, SharedLookups, TooManyLookups

logger = logging.getLogger("webhooks_app.destinations")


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
    """A credential could not be obtained. `detail` is a constant from `core.errors.credentials`.

    `service_code` is the service's own error code, which the attempt records as its response.
    """

    code = "unavailable"

    def __init__(self, detail: str, service_code: str = "") -> None:
        super().__init__("a secret of this endpoint is unavailable")
        self.detail = detail
        self.service_code = service_code

    @property
    def result(self) -> AttemptResult:
        """The result of an attempt that needed the credential."""
        error = "secret_unavailable" if self.detail in OUTAGE_ERRORS else "unauthorized"
        return AttemptResult(error=error, detail=self.detail, body=self.service_code.encode())


class NotCachedError(Exception):
    """The caller cannot wait, and the credential is not in the cache."""


@dataclass(frozen=True, slots=True)
class _Failure:
    detail: str
    service_code: str = ""


class CredentialCache[K: Hashable, V]:
    """A per-process cache in which concurrent requests for one key share one call to `fetch`.

    Each call runs in its own thread, so that a delivery can stop waiting for a hung service before the
    worker's lease on the delivery expires.

    Args:
        fetch: Returns the credential for a key, or raises CredentialError.
        cache_seconds: How long a credential is reused.
        outage_detail: The error detail for a call that does not return in time.
    """

    def __init__(self, fetch: Callable[[K], V], *, cache_seconds: float, outage_detail: str) -> None:
        self._fetch = fetch
        self._cache_seconds = cache_seconds
        self._outage_detail = outage_detail
        self._lookups: SharedLookups[K, V | _Failure] = SharedLookups(
            max_entries=MAX_ENTRIES, abandon_seconds=ABANDON_SECONDS, max_running=MAX_THREADS
        )

    def clear(self) -> None:
        """Discard all credentials."""
        self._lookups.clear()

    def get(self, key: K, deadline: float | None) -> V:
        """Return a credential, waiting until the `monotonic()` deadline at most.

        Raises:
            CredentialError: The lookup failed or timed out.
            NotCachedError: `deadline` is None, and the result is not known yet.
        """
        lookup = self._lookups.find(key) if deadline is None else self._join(key)
        if lookup is None:
            raise NotCachedError
        outcome = lookup.wait(0)
        timeout_at = lookup.started_at + TIMEOUT_SECONDS
        if outcome is None and monotonic() < timeout_at:
            if deadline is None:
                raise NotCachedError
            outcome = lookup.wait(min(deadline, timeout_at) - monotonic())
            if outcome is None:
                logger.warning("A credential lookup timed out (%s).", self._outage_detail)
        if outcome is None:
            raise CredentialError(self._outage_detail)
        if isinstance(outcome, _Failure):
            raise CredentialError(outcome.detail, outcome.service_code)
        return outcome

    def _join(self, key: K) -> Lookup[V | _Failure]:
        try:
            lookup, is_new = self._lookups.join(key)
        except TooManyLookups:
            raise CredentialError(self._outage_detail) from None
        if is_new:
            thread = threading.Thread(
                target=self._run, args=(key, lookup), name="webhooks-lookup", daemon=True
            )
            try:
                thread.start()
            except RuntimeError:  # The process has reached its thread limit.
                lookup.finish(_Failure(self._outage_detail))
        return lookup

    def _run(self, key: K, lookup: Lookup[V | _Failure]) -> None:
        outcome: V | _Failure = _Failure(self._outage_detail)
        try:
            supervise_connections()
            outcome = self._fetch(key)
        except CredentialError as error:
            outcome = _Failure(error.detail, error.service_code)
        finally:
            seconds = FAILURE_CACHE_SECONDS if isinstance(outcome, _Failure) else self._cache_seconds
            lookup.finish(outcome, cache_seconds=seconds)
            connections.close_all()  # The project's resolver may have used the ORM in this thread.
