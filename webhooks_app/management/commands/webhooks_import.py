"""`webhooks_import`: copy endpoints and their secrets from Svix, django-webhook or a file."""

import os
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sized
from pathlib import Path
from time import monotonic
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser
from django.db import DEFAULT_DB_ALIAS
from django.views.decorators.debug import sensitive_variables

from ...core.secrets.masking import mask_tokens
from ...core.text.trimming import trim
from ...core.text.untrusted import escape_unprintable
from ...importing.django_webhook import read_django_webhook
from ...importing.files import FileOptions, read_csv, read_json
from ...importing.importer import Importer, ImportOptions, Outcome, Status
from ...importing.records import Record, SourceError
from ...importing.svix import read_svix
from ...importing.svix_client import SvixClient, get_cloud_url
from ..base import DatabaseCommand

PROGRESS_INTERVAL_SECONDS: Final = 2.0
MAX_LOCATIONS_PER_WARNING: Final = 3
_FILE_OPTIONS: Final = (
    "file",
    "signing",
    "format",
    "platform",
    "generate_secrets",
    "encoding",
    "ignore_unknown",
    "ignore_columns",
    "verbatim",
)
# The options that apply only to certain sources.
_SOURCE_OPTIONS: Final = {
    "svix": ("svix_url", "tenant_from"),
    "django-webhook": ("database",),
    "csv": (*_FILE_OPTIONS, "backslashes"),
    "json": _FILE_OPTIONS,
}
_STATUS_LABELS: Final = {
    Status.IMPORTED: "Imported",
    Status.EXISTING: "Already imported",
    Status.INCOMPLETE: "Disabled until fixed",
    Status.FAILED: "Not imported",
}
# Only the host is printed, because any other part of a URL can be a credential.
_HOST: Final = re.compile(r"\w+://([\w.-]{1,253})(?::\d+)?(?:[/?#][^@]*)?")


class Command(DatabaseCommand):
    """Writes the report to stdout and the progress to stderr."""

    help = "Import endpoints and their secrets. You can interrupt the command and run it again."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the common options and those of each source."""
        add = parser.add_argument
        add("source", choices=list(_SOURCE_OPTIONS), help="Where to read the endpoints.")
        add("file", nargs="?", help="The CSV or JSON file, or - for standard input.")
        add("--dry-run", action="store_true", help="Validate every endpoint, but save nothing.")
        add("--environment", choices=["live", "test"], default="live", help="Default: live.")
        add("--policy", help="The retry policy. Default: the DEFAULT_POLICY setting.")
        add("--include-personal-fields", action="store_true", help="Also send fields marked as personal.")
        add(
            "--restore-deleted",
            action="store_true",
            help="Import endpoints again even if you have deleted them.",
        )
        add = parser.add_argument_group("svix", "The API key is read from SVIX_AUTH_TOKEN.").add_argument
        add(
            "--svix-url",
            help="The URL of Svix's API. Default: the SVIX_SERVER_URL environment variable, or else "
            "Svix's hosted service in the key's region.",
        )
        add(
            "--tenant-from",
            help="The Svix application field that holds the tenant ID: uid (default), id or metadata.KEY.",
        )
        add = parser.add_argument_group("django-webhook").add_argument
        add(
            "--database",
            help='The alias of the database that holds django-webhook\'s tables. Default: "default".',
        )
        add = parser.add_argument_group("csv and json").add_argument
        add("--signing", help="Comma-separated signature schemes for rows that have none.")
        add("--format", help="The body format for rows that have none. Default: raw.")
        add(
            "--platform",
            action="store_true",
            help="Import rows without a tenant as platform endpoints, which receive every tenant's events.",
        )
        add("--generate-secrets", action="store_true", help="Generate a secret for rows that have none.")
        add("--ignore-columns", help="Comma-separated headings of the columns to skip.")
        add("--verbatim", help="Comma-separated headings of the columns to take exactly as written.")
        add("--ignore-unknown", action="store_true", help="Skip unknown columns.")
        add("--encoding", help="The file's encoding, such as cp1250. UTF-8 and UTF-16 are detected.")
        add(
            "--backslashes",
            choices=["escape", "literal"],
            help="What a backslash means in a CSV file. MySQL and the text format of COPY write escapes.",
        )

    @sensitive_variables()
    def handle(self, *args: Any, **options: Any) -> None:
        """Import the endpoints. Fail if any of them needs attention."""
        _check_options(options)
        self._verbosity, self._is_dry_run = options["verbosity"], options["dry_run"]
        self._labels = _STATUS_LABELS | ({Status.IMPORTED: "Ready to import"} if self._is_dry_run else {})
        self._counts: Counter[Status] = Counter()
        self._locations_by_warning: defaultdict[str, list[str]] = defaultdict(list)
        try:
            self._import_all(self._read_records(options), Importer(_build_import_options(options)))
        except SourceError as error:
            raise CommandError(_sanitize(str(error))) from None
        except KeyboardInterrupt:
            raise CommandError("Interrupted. Run the command again to continue.", returncode=130) from None
        if self._counts[Status.FAILED] or self._counts[Status.INCOMPLETE]:
            raise CommandError("Some endpoints need attention. Fix them and run the command again.")

    def _read_records(self, options: Mapping[str, Any]) -> Iterable[Record]:
        if options["source"] == "django-webhook":
            return read_django_webhook(options["database"] or DEFAULT_DB_ALIAS)
        if options["source"] == "svix":
            token, url = trim(os.environ.get("SVIX_AUTH_TOKEN", "")), options["svix_url"]
            if url is None:
                url = os.environ.get("SVIX_SERVER_URL", get_cloud_url(token))
            client = SvixClient(trim(url), token, self._show_progress)
            return read_svix(client, options["tenant_from"] or "uid")
        path = options["file"]
        try:
            content = sys.stdin.buffer.read() if path == "-" else Path(path).read_bytes()
        except OSError as error:
            raise SourceError(f"Cannot read {path}: {error.strerror}.") from None
        read = read_csv if options["source"] == "csv" else read_json
        ignored = _split_headings(options["ignore_columns"])
        verbatim = _split_headings(options["verbatim"])
        file_options = FileOptions(
            options["encoding"], options["ignore_unknown"], ignored, verbatim, options["backslashes"]
        )
        return read(content, file_options)

    def _import_all(self, records: Iterable[Record], importer: Importer) -> None:
        total_suffix = f" of {len(records):,}" if isinstance(records, Sized) else ""
        next_progress_at = 0.0
        try:
            for number, record in enumerate(records, 1):
                if monotonic() >= next_progress_at:
                    self._show_progress(f"Processing endpoint {number:,}{total_suffix}...")
                    next_progress_at = monotonic() + PROGRESS_INTERVAL_SECONDS
                self._report(record, importer.import_record(record))
        finally:
            self._summarize()

    def _show_progress(self, message: str) -> None:
        if self._verbosity:
            self.stderr.write(_sanitize(message), style_func=str)

    def _report(self, record: Record, outcome: Outcome) -> None:
        self._counts[outcome.status] += 1
        if outcome.status in (Status.IMPORTED, Status.INCOMPLETE):
            for warning in record.warnings:
                self._locations_by_warning[warning].append(record.location)
        if outcome.reasons or self._verbosity > 1:
            line = f"{self._labels[outcome.status]}: {record.location}"
            if host := _HOST.fullmatch(str(record.fields.get("url"))):
                line += f" ({host[1]})"
            if outcome.endpoint_id:
                line += f" as {outcome.endpoint_id}"
            if outcome.reasons:
                line += f": {'; '.join(outcome.reasons)}."
            self.stdout.write(_sanitize(line))

    def _summarize(self) -> None:
        for warning, locations in self._locations_by_warning.items():
            shown = locations if self._verbosity > 1 else locations[:MAX_LOCATIONS_PER_WARNING]
            others = f" and {len(locations) - len(shown):,} more" if shown != locations else ""
            self.stdout.write(_sanitize(f"Warning for {', '.join(shown)}{others}: {warning}"))
        self.stdout.write(" ".join(f"{self._labels[each]}: {self._counts[each]:,}." for each in Status))
        if self._is_dry_run:
            self.stdout.write("This was a dry run. Nothing was saved.")


def _sanitize(text: str) -> str:
    return escape_unprintable(mask_tokens(text))


def _split_headings(text: str | None) -> list[str]:
    return [heading for part in (text or "").split(",") if (heading := trim(part))]


def _check_options(options: Mapping[str, Any]) -> None:
    source = options["source"]
    for name in (name for names in _SOURCE_OPTIONS.values() for name in names):
        if options[name] and name not in _SOURCE_OPTIONS[source]:
            label = "A file" if name == "file" else f"--{name.replace('_', '-')}"
            raise CommandError(f"{label} cannot be used with the source {source}.")
    if "file" in _SOURCE_OPTIONS[source] and not options["file"]:
        raise CommandError(f"Name the file, as in: webhooks_import {source} endpoints.{source}")
    if not re.fullmatch(r"uid|id|metadata\..+", options["tenant_from"] or "uid"):
        raise CommandError("--tenant-from must be uid, id or metadata.KEY.")


def _build_import_options(options: Mapping[str, Any]) -> ImportOptions:
    defaults = {name: options[name] for name in ("environment", "policy")}
    defaults["format"] = options["format"] or "raw"
    if options["signing"]:
        defaults["signing"] = options["signing"].replace(",", " ").split()
    return ImportOptions(
        defaults=defaults,
        dry_run=options["dry_run"],
        # django-webhook has no tenants, so its webhooks are imported as platform endpoints, which receive the
        # events of all tenants.
        platform=options["platform"] or options["source"] == "django-webhook",
        generate_secrets=options["generate_secrets"],
        include_personal_fields=options["include_personal_fields"],
        restore_deleted=options["restore_deleted"],
    )
