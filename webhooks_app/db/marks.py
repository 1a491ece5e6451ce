"""Named times that workers share. Each is a `PipelineLock` row whose value is in Unix microseconds."""

from datetime import UTC, datetime, timedelta
from typing import Final

from ..models import PipelineLock
from .transactions import Tx

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def encode_mark(at: datetime) -> int:
    """Return the value that stores a time."""
    return (at - _EPOCH) // timedelta(microseconds=1)


def decode_mark(value: int) -> datetime:
    """Return the time that a value stores."""
    return _EPOCH + timedelta(microseconds=value)


def read_marks(*names: str) -> dict[str, datetime]:
    """Return the times of those marks that have been set."""
    rows = PipelineLock.objects.filter(name__in=names)
    return {name: decode_mark(value) for name, value in rows.values_list("name", "value")}


def set_mark(tx: Tx, name: str, at: datetime) -> None:
    """Store a time. The row stays locked until the transaction ends."""
    tx.execute(
        """
        INSERT INTO webhooks_app_pipelinelock (name, value)
        VALUES (%(name)s, %(value)s)
        ON CONFLICT (name) DO UPDATE
        SET value = excluded.value
        """,
        {"name": name, "value": encode_mark(at)},
    )
