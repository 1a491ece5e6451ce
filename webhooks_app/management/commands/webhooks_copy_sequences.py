"""`webhooks_copy_sequences`: let sequence numbers continue after `emit()` moves to another database."""

from functools import partial
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.db.models import QuerySet

from ... import conf
from ...db.transactions import run_transaction
from ...models import OwnerSequence
from ...pipeline.emitting.sequences import CounterKey, raise_counters
from ..base import DatabaseCommand

BATCH_SIZE = 500


class Command(DatabaseCommand):
    """Never lowers a counter, so it is safe to repeat."""

    help = "Copy the counters of sequence numbers from one outbox database to another."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the two database aliases."""
        parser.add_argument("source", help="The alias of the database that has received the events so far.")
        parser.add_argument("target", help="The alias of the database that receives them from now on.")

    def handle(self, *args: Any, source: str, target: str, **options: Any) -> None:
        """Copy the counters in short transactions."""
        for alias in (source, target):
            if alias not in conf.current().OUTBOX_DATABASES:
                raise CommandError(f'The database "{alias}" is not in WEBHOOKS["OUTBOX_DATABASES"].')
        if source == target:
            raise CommandError("The source and the target must be different databases.")
        remaining = counters = OwnerSequence.objects.using(source).order_by("pk")
        raised_count = 0
        while batch := _read_counters(remaining[:BATCH_SIZE]):
            existing = _read_counters(OwnerSequence.objects.using(target).filter(pk__in=list(batch)))
            behind = {key: number for key, number in batch.items() if number > existing.get(key, 0)}
            run_transaction(target, partial(raise_counters, minimums=behind))
            raised_count += len(behind)
            remaining = counters.filter(pk__gt=next(reversed(batch)))
        self.stdout.write(f"Counters raised in {target}: {raised_count}")


def _read_counters(rows: QuerySet[OwnerSequence]) -> dict[CounterKey, int]:
    return {row.pk: row.last for row in rows}
