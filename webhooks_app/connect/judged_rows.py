"""Remember the rows whose changes were judged before their turn, without seeing the concurrent ones."""

from typing import Any, Final, NamedTuple

from ..core.events.context import NO_CONTEXT
from ..db.schemas import get_active_tenant
from . import locks
from .bindings import ConnectedRow
from .history import TransactionHistory
from .recording import Change

CONCURRENT_CHANGES: Final = "concurrent changes"


class Judgment(NamedTuple):
    """A row's change. It has either been recorded early, or been dropped because it altered no event."""

    row: ConnectedRow
    change: Change
    active_tenant: Any
    is_recorded: bool

    def build_recheck(self) -> Change:
        """Return the change that makes the row's last event show its current state."""
        change = self.change
        return Change(
            change.binding,
            change.pk,
            is_indirect=True,
            tolerated_as=CONCURRENT_CHANGES,
            attributes=change.attributes,
            variables=change.variables,
            # A dropped change alters the event only together with another transaction's.
            context=change.context if self.is_recorded else NO_CONTEXT,
        )


# None marks the point up to which the rows have had their turn.
_judgments: TransactionHistory[Judgment | None] = TransactionHistory()
# The digest of each row at its last judgment. None stands for a recorded change, which has no digest.
_digests: TransactionHistory[object] = TransactionHistory()


def try_to_drop(change: Change, digest: object, using: str) -> bool:
    """Remember a change that has left the row's `digest` as it was, or return False if it is still needed.

    Together with a concurrent change, it may alter the event. The turn detects that on the row's final paths.
    This change can take the row off a path, so it must detect what has happened there since a judgment.
    """
    if not locks.has_own_lock(change.binding, using):
        return True
    row = change.binding.identify_row(change.pk, using)
    if next(_digests.newest_first(using, row), digest) != digest:
        return False
    _digests.add(using, row, digest)
    _judgments.add(using, None, Judgment(row, change, get_active_tenant(using), is_recorded=False))
    return True


def note_recorded(row: ConnectedRow, change: Change, active_tenant: Any, using: str) -> None:
    """Remember a change that is recorded before the anchors of its row are locked."""
    _digests.add(using, row, None)
    _judgments.add(using, None, Judgment(row, change, active_tenant, is_recorded=True))


def has_judgments(using: str) -> bool:
    """Return whether any row is waiting for its turn."""
    return next(_judgments.newest_first(using, None), None) is not None


def list_judgments(using: str) -> dict[ConnectedRow, Judgment]:
    """Return each waiting row's last recorded change, or else its last dropped one."""
    found: dict[ConnectedRow, Judgment] = {}
    for judgment in _judgments.newest_first(using, None):
        if judgment is None:
            break
        later = found.get(judgment.row)
        if later is None or (judgment.is_recorded and not later.is_recorded):
            found[judgment.row] = judgment
    return found


def clear(using: str) -> None:
    """Note that the waiting rows have had their turn."""
    _judgments.add(using, None, None)
