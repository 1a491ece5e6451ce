"""Diagnostic checks for a running installation. Each reported problem includes a suggested fix."""

from collections.abc import Iterator

from django.db import DatabaseError

from ...conf import load
from ...pipeline.master_keys import has_wrong_master_keys
from . import database, environment
from .finding import Check, Finding, Level, failed
from .table import CHECKS

__all__ = ["Finding", "Level", "find_obstacles", "run_check", "run_diagnostics"]


def run_diagnostics() -> Iterator[Finding]:
    """Run all checks and yield their findings. A check that raises an exception is reported as a finding."""
    yield from environment.check_settings()
    _, setting_problems = load()
    if setting_problems:
        yield Finding(Level.SKIPPED, "everything else", "not checked: fix the settings first")
        return
    for subject, check, _ in CHECKS:
        yield from run_check(subject, check)


def find_obstacles() -> list[Finding]:
    """Return the findings that would keep a new worker with this process's settings from delivering.

    A problem of only some endpoints does not count, because it must not keep workers from starting.
    """
    findings = run_check("databases", database.check_databases)
    obstacles = [finding for finding in findings if finding.level in (Level.FAILED, Level.SKIPPED)]
    if not obstacles and has_wrong_master_keys():
        return list(environment.check_master_keys())
    return obstacles


def run_check(subject: str, check: Check) -> Iterator[Finding]:
    """Yield the findings of a check, and report an exception as another finding."""
    try:
        yield from check()
    except DatabaseError as error:
        message = f"not checked: a database query failed ({type(error).__name__})"
        yield Finding(Level.SKIPPED, subject, message)
    except Exception as error:  # One broken check must not stop the others.
        yield failed(subject, f"the check itself failed ({type(error).__name__})", "Report this as a bug.")
