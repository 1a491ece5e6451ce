"""`webhooks_schemas`: detect breaking changes to event type schemas."""

from argparse import ArgumentParser
from json import dumps, loads
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError

from ...core.schemas.changes import find_breaking_changes
from ...event_types import get_published_schemas
from ..base import AppCommand

DEFAULT_LOCK_FILE = "webhooks-schemas.json"
ERROR_HEADING = "These schema changes would break receivers:"
ERROR_HINT = "Revert them, or increase the version of the event type."


class Command(AppCommand):
    """`lock` writes the schemas to a lock file. `check` fails if they are incompatible with that file."""

    help = "Write event type schemas to a lock file, or check them against it for breaking changes."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the subcommand and the lock file's path."""
        parser.add_argument("verb", choices=["check", "lock"])
        parser.add_argument(
            "file",
            nargs="?",
            default=DEFAULT_LOCK_FILE,
            type=Path,
            help=f"The lock file. Default: {DEFAULT_LOCK_FILE}.",
        )

    def handle(self, *args: Any, verb: str, file: Path, **options: Any) -> None:
        """Write or check the lock file."""
        current_schemas = loads(dumps(get_published_schemas()))
        if verb == "lock":
            try:
                file.write_text(
                    dumps(current_schemas, indent=2, sort_keys=True, ensure_ascii=False) + "\n", "utf-8"
                )
            except OSError as error:
                raise CommandError(f"{file} cannot be written: {error.strerror}") from None
            self.stdout.write(f"Wrote {len(current_schemas)} schemas to {file}. Commit it.")
            return
        try:
            locked_schemas = loads(file.read_bytes())
        except FileNotFoundError:
            raise CommandError(f"{file} does not exist. Write it with: webhooks_schemas lock") from None
        except OSError as error:
            raise CommandError(f"{file} cannot be read: {error.strerror}") from None
        except ValueError:
            raise CommandError(
                f"{file} is not valid JSON. Write it again with: webhooks_schemas lock"
            ) from None
        try:
            changes = list(_find_breaking_changes(locked_schemas, current_schemas))
        except (AttributeError, KeyError, TypeError):
            raise CommandError(
                f"{file} is not a schema lock file. Write it again with: webhooks_schemas lock"
            ) from None
        if changes:
            raise CommandError("\n".join([ERROR_HEADING, *(f"  {change}" for change in changes), ERROR_HINT]))
        self.stdout.write("No breaking changes found.")
        if locked_schemas != current_schemas:
            self.stdout.write("The lock file is out of date. Update it with: webhooks_schemas lock")


def _find_breaking_changes(locked: dict[str, Any], current: dict[str, Any]) -> Any:
    """Yield a message for each change that breaks receivers without increasing the type's version."""
    for name, old in locked.items():
        new = current.get(name)
        if new is None:
            yield f"{name} was removed or no longer has a schema"
        elif new["version"] < old["version"]:
            yield f"{name}: the version decreased from {old['version']} to {new['version']}"
        elif new["version"] == old["version"]:
            yield from (f"{name}: {change}" for change in find_breaking_changes(old["schema"], new["schema"]))
