"""Share a process's handler threads among providers and tenants.

An account is a provider's URL for one tenant, or its only URL.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final, Protocol

# The number of threads that any events can use.
SHARED_THREADS: Final = 4


class AccountEvent(Protocol):
    """An inbound event. `tenant_id` is empty if its URL has no tenant."""

    @property
    def provider(self) -> str: ...

    @property
    def tenant_id(self) -> str: ...


def choose_next[E: AccountEvent](candidates: Iterable[E], running: Collection[AccountEvent]) -> E | None:
    """Return the first candidate of the provider and account with the fewest threads, if it may start.

    If the shared threads are in use, an account without a thread gets one more, so that it never waits for
    another account's slow handlers. That ends when SHARED_THREADS accounts of its provider have one.
    """
    by_provider = Counter(event.provider for event in running)
    by_account = Counter((event.provider, event.tenant_id) for event in running)
    if len(running) >= SHARED_THREADS:
        account_counts = Counter(provider for provider, _ in by_account)
        candidates = [
            event
            for event in candidates
            if (event.provider, event.tenant_id) not in by_account
            and account_counts[event.provider] < SHARED_THREADS
        ]
    return min(
        candidates,
        key=lambda event: (by_provider[event.provider], by_account[event.provider, event.tenant_id]),
        default=None,
    )
