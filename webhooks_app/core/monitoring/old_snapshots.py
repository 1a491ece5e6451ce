"""The rule for when an old PostgreSQL snapshot can explain late events, and the wording that names it."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final

from ..text.untrusted import sanitize_name

# About 20,000 delivered events leave this many dead rows. Fewer do not slow a worker down noticeably.
MIN_DEAD_ROWS: Final = 100_000
# Large tables have that many dead rows between two vacuums, so the snapshot must also be old.
MIN_AGE_TRANSACTIONS: Final = 10_000
# A busy server runs that many transactions in seconds, so the time counts too if it is known.
MIN_OPEN_TIME: Final = timedelta(minutes=5)


class HolderKind(StrEnum):
    """What keeps PostgreSQL from removing dead rows."""

    PROCESS = "process"
    STANDBY = "standby"
    SLOT = "slot"
    PREPARED = "prepared"


@dataclass(frozen=True, slots=True)
class OldestSnapshot:
    """The oldest snapshot that affects a database, and its holder.

    Attributes:
        kind: None if nothing holds a snapshot. The age is then 0.
        name: The name of the application, slot or prepared transaction. It is untrusted, as is `database`.
        database: The holder's database, which can be another one on the same server.
        since: When the transaction started or was prepared. None if PostgreSQL does not show it to this role.
        age_transactions: The number of writing transactions that the server has started since the snapshot.
        dead_rows: PostgreSQL's estimate for the queue's tables. It includes rows that a vacuum could remove.
    """

    kind: HolderKind | None = None
    pid: int | None = None
    name: str = ""
    database: str = ""
    since: datetime | None = None
    age_transactions: int = 0
    dead_rows: int = 0


def can_delay_events(snapshot: OldestSnapshot, now: datetime) -> bool:
    """Return whether a snapshot can explain events that are late. While none are, it is harmless."""
    return (
        snapshot.dead_rows >= MIN_DEAD_ROWS
        and snapshot.age_transactions >= MIN_AGE_TRANSACTIONS
        and (snapshot.since is None or now - snapshot.since >= MIN_OPEN_TIME)
    )


def describe_snapshot(alias: str, snapshot: OldestSnapshot, now: datetime) -> str:
    """Return advice that names the holder. It follows the usual advice, because the cause is not certain."""
    age = f"{snapshot.age_transactions:,} transactions"
    if snapshot.since:
        age = f"{(now - snapshot.since).total_seconds() // 60:.0f} min and {age}"
    return (
        f"An old snapshot may be slowing the workers down: {_describe_holder(snapshot)} has kept PostgreSQL "
        f"from removing dead rows for {age}, and the queue in database {alias} has about "
        f'{snapshot.dead_rows:,} of them. See "Backups and long transactions" in the manual.'
    )


def _describe_holder(snapshot: OldestSnapshot) -> str:
    name = f'"{sanitize_name(snapshot.name)}"'
    database = f'database "{sanitize_name(snapshot.database)}"'
    match snapshot.kind:
        case HolderKind.SLOT:
            return f"replication slot {name}"
        case HolderKind.STANDBY:
            return f"standby {name} (process {snapshot.pid})"
        case HolderKind.PREPARED:
            return f"prepared transaction {name} ({database})"
    application = f"application {name}, " if snapshot.name else ""
    return f"process {snapshot.pid} ({application}{database})"
