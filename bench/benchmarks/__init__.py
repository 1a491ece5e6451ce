"""The registry of benchmarks. Each benchmark is a function in a module of this package."""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib import import_module
from typing import TYPE_CHECKING

from bench.results import Result
from bench.servers import TEMPLATE, Servers

if TYPE_CHECKING:
    from bench.stage import Stage

SOAK_SECONDS = 20 * 60


@dataclass(frozen=True, slots=True)
class Run:
    """The context that is passed to each benchmark.

    Attributes:
        events: the size of `long_history`, or 0 for its default.
        pause: lets the other side of a comparison run until its next pause. A benchmark with a long setup
            calls this between its measurements, so that both sides are measured at the same machine speed.
    """

    servers: Servers
    quick: bool = False
    profile: bool = False
    soak_seconds: int = SOAK_SECONDS
    events: int = 0
    pause: Callable[[], None] = lambda: None

    def size(self, full: int, quick: int) -> int:
        """Return the workload size for a full or a quick run."""
        return quick if self.quick else full

    @contextlib.contextmanager
    def stage(self, template: str = TEMPLATE) -> Iterator[Stage]:
        """Create an isolated environment for a benchmark."""
        from bench.stage import Stage

        with Stage(self.servers, template=template, profile=self.profile) as stage:
            yield stage


@dataclass(frozen=True, slots=True)
class Row:
    """A benchmark's location, whether `--quick` includes it, and the extra server packages it needs."""

    module: str
    function: str
    in_quick: bool = True
    packages: tuple[str, ...] = ()
    # If false, the benchmark runs only when `--only` names it.
    by_default: bool = True


BROKERS = ("nats-server", "rabbitmq-server")
ROWS = {
    "throughput_1": Row("throughput", "one_endpoint"),
    "throughput_10": Row("throughput", "ten_endpoints"),
    "delivery_counts": Row("counts", "count_work", in_quick=False),
    "https": Row("throughput", "https"),
    "https_hosts": Row("throughput", "https_hosts", in_quick=False),
    "brokers": Row("brokers", "compare_with_https", in_quick=False, packages=BROKERS),
    "topics": Row("brokers", "topics", in_quick=False, packages=BROKERS),
    "slow_receivers": Row("throughput", "slow_receivers"),
    "many_endpoints": Row("throughput", "many_endpoints"),
    "signing": Row("signing", "signing_overhead"),
    "emit": Row("emitting", "emit_overhead"),
    "emit_notify": Row("emitting", "notification_overhead", in_quick=False),
    "model_events": Row("model_events", "connected_saves", in_quick=False),
    "model_bulk": Row("model_bulk", "bulk_writes", in_quick=False),
    "model_writes": Row("model_writes", "order_writes", in_quick=False),
    "model_backfill": Row("model_backfill", "backfills", in_quick=False),
    "emit_context": Row("emitting", "context_overhead", in_quick=False),
    "integrations": Row("integrations", "compare_with_views", in_quick=False),
    "operations": Row("operations", "compare_operations", in_quick=False),
    "model_locks": Row("model_locks", "large_commit", in_quick=False),
    "model_import": Row("model_writes", "import_rows", in_quick=False),
    "startup": Row("startup", "web_process_overhead", in_quick=False),
    "receiving": Row("receiving", "receiving_overhead"),
    "handling": Row("handling", "compare_with_task", in_quick=False),
    "handler_isolation": Row("handling", "isolation", in_quick=False),
    "latency": Row("latency", "emit_to_received"),
    "realistic_10": Row("realistic", "at_10_per_second", in_quick=False),
    "realistic_100": Row("realistic", "at_100_per_second"),
    "realistic_400": Row("realistic", "at_400_per_second", in_quick=False),
    "spare_workers": Row("realistic", "compare_worker_counts", in_quick=False),
    "emitters": Row("realistic", "compare_emitter_counts", in_quick=False),
    "idle": Row("idle", "idle_transactions", in_quick=False),
    "idle_run": Row("idle", "idle_standalone_transactions", in_quick=False),
    "round_trips": Row("remote_database", "round_trips", in_quick=False),
    "remote_latency": Row("remote_database", "latency", in_quick=False),
    "remote_throughput": Row("remote_database", "throughput", in_quick=False),
    "cpu_20_per_s": Row("cost", "cpu_at_20_per_second", in_quick=False),
    "cpu_200_per_s": Row("cost", "cpu_at_200_per_second", in_quick=False),
    "pull": Row("pulling", "compare_with_push", in_quick=False),
    "pull_view": Row("pulling", "compare_with_view", in_quick=False),
    "disk_growth": Row("storage", "measure_steady_state", in_quick=False),
    "event_sizes": Row("storage", "compare_sizes", in_quick=False),
    "large_backlog": Row("cost", "large_backlog", in_quick=False),
    "four_hanging": Row("neighbours", "four_hanging"),
    "neighbours": Row("neighbours", "latency_with_hanging_endpoints"),
    "crowd": Row("neighbours", "thousands_of_hanging_requests", in_quick=False),
    "fairness": Row("fairness", "latency_during_backlog"),
    "fairness_limited": Row("fairness", "latency_during_limited_backlog", in_quick=False),
    "ordering": Row("ordering", "ordering_overhead", in_quick=False),
    "batches": Row("batching", "compare_backlogs", in_quick=False),
    "batch_endpoints": Row("batching", "compare_endpoint_counts", in_quick=False),
    "batch_outage": Row("batching", "drain_after_outage", in_quick=False),
    "gates": Row("gates", "admission_overhead", in_quick=False),
    "filters": Row("filtering", "filter_overhead", in_quick=False),
    "held": Row("held", "held_deliveries", in_quick=False),
    "delayed": Row("delayed", "delayed_deliveries", in_quick=False),
    "recovery": Row("recovering", "recovery_during_traffic", in_quick=False),
    "repair": Row("repairing", "repair_scaling", in_quick=False),
    "broadcast": Row("broadcasting", "broadcast_scaling", in_quick=False),
    "listing": Row("listing", "list_deliveries", in_quick=False),
    "pages": Row("pages", "page_latency", in_quick=False),
    "overview": Row("pages", "overview_with_failures", in_quick=False),
    "search": Row("searching", "search_and_export", in_quick=False),
    "scrape": Row("scraping", "scrape_with_disabled_endpoints", in_quick=False),
    "import": Row("importing", "import_scaling", in_quick=False),
    "prune": Row("pruning", "prune_during_traffic", in_quick=False),
    "prune_backlog": Row("storage", "prune_backlog", in_quick=False),
    "prune_schedule": Row("pruning", "prune_on_schedule", in_quick=False),
    "old_snapshot": Row("snapshots", "compare_ages", in_quick=False),
    "backup": Row("snapshots", "hold_backup_open", by_default=False),
    "old_rows": Row("volume", "large_table_overhead", in_quick=False),
    "long_history": Row("long_history", "operate_on_long_history", by_default=False),
    "endurance": Row("volume", "endurance", in_quick=False),
    "scale_out": Row("scale_out", "add_workers", in_quick=False),
    "fan_out_ceiling": Row("scale_out", "fan_out_ceiling", in_quick=False),
    "wide_fan_out": Row("fan_out", "compare_endpoint_counts", in_quick=False),
    "django_webhook2": Row("peer", "compare_with_peer", by_default=False),
    "django_webhook2_20_per_s": Row("peer", "compare_one_endpoint", by_default=False),
    "systems_traffic": Row("systems", "compare_traffic", by_default=False),
    "systems_sustained": Row("systems", "compare_sustained_rates", by_default=False),
    "systems_isolation": Row("systems", "compare_isolation", by_default=False),
    "systems_crashes": Row("systems", "compare_crashes", by_default=False),
    "systems_capacity": Row("systems", "compare_capacity", by_default=False),
    "soak": Row("soak", "soak", by_default=False),
}


def load(name: str) -> Callable[[Run], Iterator[Result]]:
    """Import and return a benchmark function. Django must already be set up."""
    row = ROWS[name]
    function: Callable[[Run], Iterator[Result]] = getattr(
        import_module(f"bench.benchmarks.{row.module}"), row.function
    )
    return function
