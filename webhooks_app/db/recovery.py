"""Find out when an unavailable database responds again, without waiting for it."""

import logging
import threading
from collections.abc import Callable

from django.db import connections

from .deadlines import supervise_connections
from .reconnect import Outage

logger = logging.getLogger("webhooks_app.pipeline")


class Recovery:
    """Retries a failed query with backoff. Each try has its own thread, because it can hang for a while."""

    def __init__(self, alias: str, query: Callable[[], object]) -> None:
        self._alias = alias
        self._query = query
        self._thread: threading.Thread | None = None
        self._has_succeeded = False
        self._outage = Outage()
        self._outage.record_failure()

    def check(self) -> bool:
        """Return whether the query has succeeded, and start the next try if it is due."""
        is_trying = self._thread is not None and self._thread.is_alive()
        if not (is_trying or self._has_succeeded or self._outage.seconds_left):
            self._thread = threading.Thread(target=self._try_query, name="webhooks-recovery", daemon=True)
            self._outage.record_failure()  # Back off even if the thread cannot start.
            self._thread.start()
        return self._has_succeeded

    def _try_query(self) -> None:
        try:
            supervise_connections()
            self._query()
            self._has_succeeded = True
        except Exception as error:
            logger.warning("Database %s is still unavailable: %s", self._alias, type(error).__name__)
            self._outage.record_failure()
        finally:
            connections.close_all()
