"""`webhooks_doctor`: check the installation and suggest a fix for each problem."""

from typing import Any

from django.core.management.base import CommandError

from ...core.text.untrusted import escape_unprintable
from ...ops.doctor import Level, run_diagnostics
from ..base import AppCommand

_LEVEL_LABELS = {Level.OK: "ok", Level.WARNING: "WARN", Level.FAILED: "FAIL", Level.SKIPPED: "-"}


class Command(AppCommand):
    """Exits with status 1 if any check fails. Warnings do not affect the status."""

    help = "Check the settings, databases, Celery broker, master keys, clocks, DNS and delivery pipeline."
    # The command runs the system checks itself, and must still work if they fail.
    requires_system_checks = ()

    def handle(self, *args: Any, **options: Any) -> None:
        """Print each finding as soon as it is available."""
        failures = 0
        for finding in run_diagnostics():
            failures += finding.level is Level.FAILED
            self.stdout.write(
                escape_unprintable(f"{_LEVEL_LABELS[finding.level]:<5} {finding.subject}: {finding.message}")
            )
            if finding.fix:
                self.stdout.write(escape_unprintable(f"      -> {finding.fix}"))
            self.stdout.flush()
        if failures:
            raise CommandError(f"{failures} of the checks failed. Fix the problems marked FAIL.")
