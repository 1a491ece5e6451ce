"""`webhooks_schemas`: detect changes to event types that break receivers or expose data."""

from argparse import ArgumentParser
from json import dumps, loads
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError

from ... import conf
from ...core.schemas.lock import LockChanges, LockEntries, compare_with_lock
from ...event_types import build_lock_entries, describe_pending_types
from ..base import AppCommand

DEFAULT_LOCK_FILE = "webhooks-schemas.json"
ERROR_HEADING = "These schema changes would break receivers:"
ERROR_HINT = "Revert them, or increase the type's version. Instead of removing a type, pass retired=True."
EXPOSURE_HEADING = "These changes could expose stored events:"
EXPOSURE_HINT = (
    "Keep a renamed or removed field in personal, and its schema in previous_schemas. Keep a renamed or "
    "removed type with retired=True. REDACT needs a rule for both the old and the new name. If the change is "
    "intended, accept it with: webhooks_schemas lock"
)
DAMAGE_HINT = (
    "Resolve its merge conflict, or restore it from version control. Writing it again with webhooks_schemas "
    "lock would accept all changes unchecked."
)


class Command(AppCommand):
    """`lock` writes the event types to a lock file. `check` fails if they are incompatible with that file."""

    help = "Write the event types to a lock file, or check them for breaking changes and lost protections."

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
        try:
            conf.require_valid()
        except conf.InvalidSetting as error:  # The system checks were skipped.
            raise CommandError(str(error)) from error
        for name, failure in describe_pending_types().items():
            raise CommandError(f"The schema of {name} cannot be built: {failure.__cause__ or failure!r}")
        entries = loads(dumps(build_lock_entries(conf.current().REDACT)))
        if verb == "lock":
            self._lock(file, entries)
        else:
            self._check(file, entries)

    def _lock(self, file: Path, entries: LockEntries) -> None:
        try:
            changes = _compare(file, _read(file) if file.exists() else {}, entries)
        except CommandError, OSError:
            self.stderr.write(
                f"Warning: {file} is damaged, so breaking changes and lost protections could not be checked. "
                "To check them, restore it from version control and run: webhooks_schemas check"
            )
        else:
            for change in changes.exposing:
                self.stderr.write(f"Warning: {change}. This can expose stored events.")
            self._suggest_pins(changes)
        try:
            file.write_text(dumps(entries, indent=2, sort_keys=True, ensure_ascii=False) + "\n", "utf-8")
        except OSError as error:
            raise CommandError(f"{file} cannot be written: {error.strerror}") from None
        self.stdout.write(f"Wrote {len(entries)} event types to {file}. Commit it.")

    def _check(self, file: Path, entries: LockEntries) -> None:
        locked = _read(file)
        changes = _compare(file, locked, entries)
        self._suggest_pins(changes)
        lines = []
        if changes.breaking:
            lines += [ERROR_HEADING, *(f"  {change}" for change in changes.breaking), ERROR_HINT]
        if changes.exposing:
            lines += [EXPOSURE_HEADING, *(f"  {change}" for change in changes.exposing), EXPOSURE_HINT]
        if lines:
            raise CommandError("\n".join(lines))
        self.stdout.write("No breaking changes found.")
        if locked != entries:
            self.stdout.write("The lock file is out of date. Update it with: webhooks_schemas lock")

    def _suggest_pins(self, changes: LockChanges) -> None:
        for name, version in changes.superseded_versions.items():
            self.stdout.write(
                f"{name} has a new version. To keep its subscribers on version {version}, set "
                "PAYLOAD_CONVERTER, and run this in production before the new version is emitted:\n"
                f"  webhooks_pin --all --type {name} --to {version} --only"
            )


def _read(file: Path) -> Any:
    try:
        return loads(file.read_bytes())
    except FileNotFoundError:
        raise CommandError(f"{file} does not exist. Write it with: webhooks_schemas lock") from None
    except OSError as error:
        raise CommandError(f"{file} cannot be read: {error.strerror}") from None
    except ValueError:
        raise CommandError(f"{file} is not valid JSON. {DAMAGE_HINT}") from None


def _compare(file: Path, locked: Any, entries: LockEntries) -> LockChanges:
    try:
        return compare_with_lock(locked, entries, conf.current().REDACT)
    except AttributeError, KeyError, TypeError:
        raise CommandError(f"{file} is not a schema lock file. {DAMAGE_HINT}") from None
