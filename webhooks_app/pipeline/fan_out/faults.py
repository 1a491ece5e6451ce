"""Handle fan-out errors: find the entries that cause them, and postpone the affected tenants."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from django.db import InterfaceError, InternalError, OperationalError, ProgrammingError

from ...core.untrusted import printable
from ...db import transactions
from ...db.transactions import Tx, logger, run_transaction
from ...ids import new_id
from ..backoff import Backoff
from .entries import Entry, note_failure

# The database is away or not migrated: no entry is to blame.
_NOT_THE_ENTRY = (OperationalError, InterfaceError, ProgrammingError, InternalError)
_CONTROL = "control"

partner_lookups = Backoff[str]("fan-out")
failing_tenants = Backoff[str | None]("fan-out", min_delay=5.0)


def postponed_tenants() -> set[str | None]:
    """Return the tenants whose entries stay in the outbox for now."""
    return failing_tenants.postponed() | partner_lookups.postponed()


class _PassedError(Exception):
    """Rolls back a control that succeeded."""


def sift(entries: Sequence[Entry], attempt: Callable[[Entry], bool]) -> dict[Entry, Exception]:
    """Attempt entries one by one until an attempt returns False, and return their exceptions.

    Raises:
        DatabaseError: the database is away: that is nobody's fault.
    """
    faults: dict[Entry, Exception] = {}
    for entry in entries:
        try:
            if not attempt(entry):
                break
        except _NOT_THE_ENTRY:
            raise
        except Exception as fault:  # whatever one entry raises must not stop the others
            faults[entry] = fault
    return faults


def blame(outbox_alias: str, faults: dict[Entry, Exception], control: Callable[[Entry], bool]) -> None:
    """Postpone the tenants of failed entries, and count the failures that the entries themselves caused.

    If a tenant's control event fails too, the error affects all of its events, and none is quarantined.
    """
    control_passed: dict[str | None, bool] = {}
    for entry, error in faults.items():
        if entry.tenant_id not in control_passed:
            control_passed[entry.tenant_id] = control(entry)
            failing_tenants.postpone(entry.tenant_id)
        if control_passed[entry.tenant_id]:
            note_failure(outbox_alias, entry, error, transactions.db_now(outbox_alias))


def passes(alias: str, entry: Entry, attempt: Callable[[Tx, Entry], None]) -> bool:
    """Attempt the control: an event of the same tenant with nothing of its own; then undo it."""
    now = transactions.db_now(alias)

    def work(tx: Tx) -> None:
        attempt(tx, _bare(entry, str(tx.dialect.time(now))))
        raise _PassedError

    try:
        run_transaction(alias, work)
    except _PassedError:
        return True
    except Exception as error:  # whatever it is, the entry has no part in it
        tenant = printable(str(entry.tenant_id))
        logger.exception(
            "No event can be fanned out for tenant %s (%s). The worker retries later.",
            tenant,
            type(error).__name__,
        )
    return False


def _bare(entry: Entry, now: str) -> Entry:
    return replace(
        entry,
        event_id=new_id("evt"),
        type=_CONTROL,
        owner_kind=None,
        owner_id=None,
        sequence=None,
        identity_id=None,
        subject=None,
        occurred_at=now,
        recorded_at=now,
        expires_at=None,
    )
