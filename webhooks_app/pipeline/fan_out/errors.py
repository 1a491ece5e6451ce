"""Handle fan-out errors: find the entries that cause them, and postpone the affected tenants.

When an entry fails, the worker fans out a control event, which is a minimal event of the same tenant, and
rolls it back. If the control event succeeds, the entry itself caused the error, and only then is it
quarantined. Otherwise, the worker retries that tenant with backoff while others continue.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from django.db import InterfaceError, InternalError, OperationalError, ProgrammingError

from ...core.text.untrusted import escape_unprintable
from ...db import transactions
from ...db.transactions import Tx, is_lock_timeout, logger, run_transaction
from ...runtime.ids import new_id
from ..scheduling.scheduler_state import get_scheduler_state
from .entries import Entry, record_failure

# These errors mean that the database is unavailable or not migrated, so they do not count against an entry.
_DATABASE_ERRORS = (OperationalError, InterfaceError, ProgrammingError, InternalError)
_CONTROL = "control"


def postponed_tenants() -> set[str | None]:
    """Return the tenants whose entries stay in the outbox for now."""
    backoffs = get_scheduler_state().backoffs
    return backoffs.fan_out.postponed() | backoffs.partner_lookups.postponed()


class _RollBackControlEvent(Exception):
    """Raised after a control event succeeds, to roll back its transaction."""


def collect_errors(
    entries: Sequence[Entry], fan_out_entry: Callable[[Entry], bool]
) -> dict[Entry, Exception]:
    """Fan out the entries one by one, and return the exception of each entry that fails.

    The loop stops if `fan_out_entry` returns False, which means that another worker holds the lock.

    If an entry needs a row that another transaction keeps locked, its tenant is postponed. That is not an
    error of the entry, and the tenant's later entries must not overtake it.

    Raises:
        DatabaseError: the database is unavailable.
    """
    errors: dict[Entry, Exception] = {}
    waiting_tenants: set[str | None] = set()
    for entry in entries:
        try:
            if entry.tenant_id not in waiting_tenants and not fan_out_entry(entry):
                break
        except _DATABASE_ERRORS as error:
            if not is_lock_timeout(error):
                raise
            waiting_tenants.add(entry.tenant_id)
            delay = get_scheduler_state().backoffs.fan_out.postpone(entry.tenant_id)
            logger.warning(
                "The fan-out for tenant %s waits for another transaction. The worker retries in %.0f s.",
                escape_unprintable(str(entry.tenant_id)),
                delay,
            )
        except Exception as error:  # An error in one entry must not block the others.
            errors[entry] = error
    return errors


def record_errors(
    outbox_alias: str, errors: dict[Entry, Exception], fan_out_control_event: Callable[[Entry], bool]
) -> None:
    """Postpone the tenants of failed entries, and count the failures that the entries themselves caused.

    `fan_out_control_event` returns whether a control event for the entry's tenant succeeds. If that event
    fails too, the error affects all of the tenant's events, so no entry is quarantined.
    """
    control_passed: dict[str | None, bool] = {}
    for entry, error in errors.items():
        if entry.tenant_id not in control_passed:
            control_passed[entry.tenant_id] = fan_out_control_event(entry)
            get_scheduler_state().backoffs.fan_out.postpone(entry.tenant_id)
        if control_passed[entry.tenant_id]:
            record_failure(outbox_alias, entry, error, transactions.db_now(outbox_alias))


def try_control_event(delivery_alias: str, entry: Entry, fan_out: Callable[[Tx, Entry], None]) -> bool:
    """Return whether a control event, a minimal event of the same tenant, can be fanned out.

    The transaction is always rolled back.
    """
    now = transactions.db_now(delivery_alias)

    def work(tx: Tx) -> None:
        fan_out(tx, _build_control_entry(entry, str(now)))
        raise _RollBackControlEvent

    try:
        run_transaction(delivery_alias, work)
    except _RollBackControlEvent:
        return True
    except Exception as error:  # The error does not depend on the entry's content.
        tenant = escape_unprintable(str(entry.tenant_id))
        logger.exception(
            "No event can be fanned out for tenant %s (%s). The worker retries later.",
            tenant,
            type(error).__name__,
        )
    return False


def _build_control_entry(entry: Entry, now: str) -> Entry:
    return replace(
        entry,
        event_id=new_id("evt"),
        type=_CONTROL,
        owner_kind=None,
        owner_id=None,
        sequence=None,
        identity_id=None,
        subject=None,
        channels=None,
        occurred_at=now,
        recorded_at=now,
        expires_at=None,
    )
