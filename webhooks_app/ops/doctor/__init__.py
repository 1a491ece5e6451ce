"""Diagnostic checks for a running installation. Each reported problem includes a suggested fix."""

from collections.abc import Iterator

from django.db import DatabaseError

from ...conf import load
from ...pipeline.master_keys import has_wrong_master_keys
from . import (
    database,
    deliveries,
    disk_space,
    environment,
    flow,
    hosts,
    inbound_accounts,
    inbound_handlers,
    listeners,
    network,
    notifications,
    privacy,
    pruning,
    versions,
    wake_ups,
)
from .finding import Check, Finding, Level, failed

__all__ = ["Finding", "Level", "find_obstacles", "run_check", "run_diagnostics"]

# Root causes come first, because an early failure often explains later ones.
CHECKS: tuple[tuple[str, Check], ...] = (
    ("databases", database.check_databases),
    ("databases", database.check_writes),
    ("databases", database.check_sequences),
    ("broker", environment.check_broker),
    (wake_ups.SUBJECT, wake_ups.check_wake_ups),
    ("master keys", environment.check_master_keys),
    ("clock", database.check_clock),
    ("transport", environment.check_transport),
    ("DNS", environment.check_dns),
    (network.SUBJECT, network.check_network),
    ("SSRF protection", environment.check_ssrf_protection),
    (versions.CONVERTER_SUBJECT, versions.check_converter),
    ("payload versions", versions.check_pinned_versions),
    ("payload versions", versions.check_ended_versions),
    ("payload versions", versions.check_unpinned_subscribers),
    ("retired types", versions.check_retired_subscriptions),
    (privacy.SUBJECT, privacy.check_opt_ins),
    ("outbox", flow.check_outbox),
    ("outbox", flow.check_quarantine),
    (flow.SWEEP_SUBJECT, flow.check_sweep),
    ("deliveries", deliveries.check_deliveries),
    (listeners.SUBJECT, listeners.check_calls),
    ("jobs", flow.check_jobs),
    ("broadcasts", flow.check_broadcasts),
    ("inbound webhooks", flow.check_inbound),
    (inbound_accounts.SUBJECT, inbound_accounts.check_accounts),
    (inbound_handlers.SUBJECT, inbound_handlers.check_handlers),
    ("topics", flow.check_topics),
    ("topics", flow.check_rejected_records),
    (pruning.SUBJECT, pruning.check_pruning),
    (disk_space.SUBJECT, disk_space.check_disk_space),
    (notifications.SUBJECT, notifications.check_notifications),
    (hosts.SUBJECT, hosts.check_shared_hosts),
    ("endpoints", flow.check_endpoints),
)


def run_diagnostics() -> Iterator[Finding]:
    """Run all checks and yield their findings. A check that raises an exception is reported as a finding."""
    yield from environment.check_settings()
    _, setting_problems = load()
    if setting_problems:
        yield Finding(Level.SKIPPED, "everything else", "not checked: fix the settings first")
        return
    for subject, check in CHECKS:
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
