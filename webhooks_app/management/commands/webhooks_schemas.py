"""Compare the schemas of the event types with those that receivers were promised."""

from argparse import ArgumentParser
from json import dumps, loads
from pathlib import Path
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from ...core.schema_changes import breaking
from ...event_types import promises

FILE = "webhooks-schemas.json"
BROKEN = "Receivers would stumble over these changes:"
FIX = "Undo them, or raise the version of the event type."


class Command(BaseCommand):
    """`lock` writes the schemas to a file to be committed, `check` fails when they break what it says."""

    help = "Write the schemas of the event types to a file, or check that they still keep what it promises."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add what to do, and the file."""
        parser.add_argument("verb", choices=["check", "lock"])
        parser.add_argument("file", nargs="?", default=FILE, type=Path, help=f"default: {FILE}")

    def handle(self, *args: Any, verb: str, file: Path, **options: Any) -> None:
        """Check or write."""
        present = loads(dumps(promises()))
        if verb == "lock":
            try:
                file.write_text(dumps(present, indent=2, sort_keys=True, ensure_ascii=False) + "\n", "utf-8")
            except OSError as error:
                raise CommandError(f"{file} cannot be written: {error.strerror}") from None
            self.stdout.write(f"Wrote {len(present)} schemas to {file}. Commit it.")
            return
        try:
            known = loads(file.read_bytes())
        except FileNotFoundError:
            raise CommandError(f"{file} does not exist. Write it with: webhooks_schemas lock") from None
        except OSError as error:
            raise CommandError(f"{file} cannot be read: {error.strerror}") from None
        except ValueError:
            raise CommandError(
                f"{file} is not valid JSON. Write it again with: webhooks_schemas lock"
            ) from None
        try:
            faults = list(_faults(known, present))
        except (AttributeError, KeyError, TypeError):
            raise CommandError(
                f"{file} holds no schemas. Write it again with: webhooks_schemas lock"
            ) from None
        if faults:
            raise CommandError("\n".join([BROKEN, *(f"  {fault}" for fault in faults), FIX]))
        self.stdout.write("Nothing that receivers were promised is broken.")
        if known != present:
            self.stdout.write("There are new promises. Keep them with: webhooks_schemas lock")


def _faults(known: dict[str, Any], present: dict[str, Any]) -> Any:
    for name, old in known.items():
        new = present.get(name)
        if new is None:
            yield f"{name} is gone, or has no schema any more"
        elif new["version"] < old["version"]:
            yield f"{name} is of version {new['version']}, which was {old['version']} before"
        elif new["version"] == old["version"]:
            yield from (f"{name}: {change}" for change in breaking(old["schema"], new["schema"]))
