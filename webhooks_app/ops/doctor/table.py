"""The table of checks, from which the doctor, the alerts, the metrics and the overview take theirs."""

from typing import Final, NamedTuple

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
    sending_pause,
    versions,
    wake_ups,
)
from .finding import Check

DELIVERIES_HEADLINE: Final = "Deliveries are delayed"
PAUSE_HEADLINE: Final = "All sending is paused"
INBOUND_HEADLINE: Final = "Some webhooks from providers have not been handled"


class Monitoring(NamedTuple):
    """How a check's problems are reported outside the doctor. The overview shows all of them.

    Attributes:
        headline: The overview's heading for the problem.
        alert_name: The start of `Alert.cause`, which is stored and must not change. It is empty if the alerts
            detect the problem in another way.
        work: The label of the metric `webhook_stalled`, if a failure means that work is stalled.
        quick_check: Replaces the doctor's check, if that does more than monitoring needs.
    """

    headline: str
    alert_name: str = ""
    work: str = ""
    quick_check: Check | None = None


class Diagnostic(NamedTuple):
    """A check of the doctor. `subject` is that of the finding if the check itself fails."""

    subject: str
    check: Check
    monitoring: Monitoring | None = None


# Root causes come first, because an early failure often explains later ones.
CHECKS: Final = (
    Diagnostic("databases", database.check_databases),
    Diagnostic("databases", database.check_writes),
    Diagnostic("databases", database.check_sequences),
    Diagnostic(sending_pause.SUBJECT, sending_pause.check_pause, Monitoring(PAUSE_HEADLINE, "check_pause")),
    Diagnostic("broker", environment.check_broker),
    Diagnostic(wake_ups.SUBJECT, wake_ups.check_wake_ups),
    Diagnostic(
        "master keys",
        environment.check_master_keys,
        Monitoring("Secrets cannot be decrypted", "check_master_keys"),
    ),
    Diagnostic("clock", database.check_clock),
    Diagnostic("transport", environment.check_transport),
    Diagnostic("DNS", environment.check_dns),
    Diagnostic(
        network.SUBJECT,
        network.check_network,
        Monitoring(DELIVERIES_HEADLINE, "check_network", work="network"),
    ),
    Diagnostic("SSRF protection", environment.check_ssrf_protection),
    Diagnostic(
        versions.CONVERTER_SUBJECT,
        versions.check_converter,
        Monitoring(DELIVERIES_HEADLINE, "check_converter"),
    ),
    Diagnostic("payload versions", versions.check_pinned_versions),
    Diagnostic("payload versions", versions.check_ended_versions),
    Diagnostic("payload versions", versions.check_unpinned_subscribers),
    Diagnostic("retired types", versions.check_retired_subscriptions),
    Diagnostic(privacy.SUBJECT, privacy.check_opt_ins),
    Diagnostic("outbox", flow.check_outbox, Monitoring(DELIVERIES_HEADLINE, "check_outbox", work="outbox")),
    Diagnostic("outbox", flow.check_quarantine, Monitoring(DELIVERIES_HEADLINE, "check_set_aside")),
    Diagnostic(
        flow.SWEEP_SUBJECT, flow.check_sweep, Monitoring(DELIVERIES_HEADLINE, "check_sweep", work="sweep")
    ),
    Diagnostic(
        deliveries.SUBJECT,
        deliveries.check_deliveries,
        Monitoring(
            DELIVERIES_HEADLINE, "check_deliveries", work="deliveries", quick_check=deliveries.check_stalls
        ),
    ),
    Diagnostic("jobs", flow.check_jobs, Monitoring(DELIVERIES_HEADLINE, "check_jobs", work="jobs")),
    Diagnostic("broadcasts", flow.check_broadcasts, Monitoring(DELIVERIES_HEADLINE, "check_broadcasts")),
    Diagnostic(
        listeners.SUBJECT,
        listeners.check_calls,
        Monitoring(
            "Calls of listeners are delayed",
            "check_listeners",
            work="listeners",
            quick_check=listeners.check_listeners,
        ),
    ),
    Diagnostic(
        flow.INBOUND_SUBJECT,
        flow.check_inbound,
        Monitoring(INBOUND_HEADLINE, "check_inbound", work="inbound"),
    ),
    Diagnostic(inbound_accounts.SUBJECT, inbound_accounts.check_accounts),
    Diagnostic(
        inbound_handlers.SUBJECT,
        inbound_handlers.check_handlers,
        Monitoring(INBOUND_HEADLINE, "check_inbound_handlers"),
    ),
    Diagnostic("topics", flow.check_topics),
    Diagnostic("topics", flow.check_rejected_records, Monitoring("Some topic records were rejected")),
    Diagnostic(
        pruning.SUBJECT,
        pruning.check_pruning,
        Monitoring("Old data is not being deleted", "check_pruning", work="pruning"),
    ),
    Diagnostic(disk_space.SUBJECT, disk_space.check_disk_space),
    Diagnostic(notifications.SUBJECT, notifications.check_notifications),
    Diagnostic(hosts.SUBJECT, hosts.check_shared_hosts),
    Diagnostic("endpoints", flow.check_endpoints),
)
# The subject, the function and the reporting of each check that is monitored.
MONITORED_CHECKS: Final = tuple(
    (subject, monitoring.quick_check or check, monitoring)
    for subject, check, monitoring in CHECKS
    if monitoring
)
