"""A comparison with Svix's server, Outpost and django-webhook2. `bench/README.md` explains how to run it.

The systems run one after another. Each ratio is the value of `webhooks_run` divided by the better server's.
"""

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from bench import capacity, profile, workload
from bench.benchmarks import Run
from bench.emitters import PROCESSES, Plan, share_arrivals
from bench.receiver import percentile
from bench.results import Result, at_most
from bench.systems.setups import PROGRAMS, list_systems
from bench.systems.system import System, start_system
from bench.usage import Meter, proportional_mb
from bench.workload import Customer

Metrics = dict[str, float]
WARM_UP_SECONDS = 3
# Outpost writes its log every 10 seconds, and the events of the setup must not count.
SETTLE_SECONDS = 8
# A rate that no system reaches, so that each process emits without a pause.
UNPACED = 1_000_000
HEALTHY_PER_SECOND = 20
HANGING_TENANTS = 4
OUTAGE_SECONDS = 1
# Outpost connects to its queue at most every 5 seconds.
RECONNECT_SECONDS = 6
STEADY_GOALS = {"total_cpu_ms": 1.0, "wait_ms": 0.5, "p50_ms": 1.2, "p99_ms": 1.0}
# A rate is sustained if neither the emitting processes nor 99% of the events are this late.
MAX_LATENESS_SECONDS = 1
RATE_STEP = 100


def compare_traffic(run: Run) -> Iterator[Result]:
    """Measure the realistic workload at two rates, and as a burst."""

    def measure(name: str) -> Metrics:
        with start_system(run, name, workload.list_customers()) as system:
            time.sleep(run.size(SETTLE_SECONDS, 0))
            metrics = _add_prefix("at_10", _measure_steady(run, system, 10, run.size(30, 3)))
            if name == "django_webhook2":  # It falls behind at 100 events per second on two cores.
                return metrics | _add_prefix("at_100", _measure_steady(run, system, 100, run.size(10, 3)))
            metrics |= _add_prefix("at_100", _measure_steady(run, system, 100, run.size(20, 3)))
            if name == "floor":  # It has no limit on its connections.
                return metrics
            return metrics | _add_prefix("burst", _measure_burst(system, run.size(10_000, 1_000)))

    goals = _add_prefix("at_10", STEADY_GOALS) | _add_prefix("at_100", STEADY_GOALS) | {"burst_s": 0.7}
    yield from _compare("systems_traffic", list_systems(), measure, goals)


def compare_sustained_rates(run: Run) -> Iterator[Result]:
    """Raise the rate of the realistic workload until a system falls behind."""
    for name in _list_servers_and_app():
        with start_system(run, name, workload.list_customers()) as system:
            per_second = 0
            while _keeps_up(system, per_second + RATE_STEP, run.size(10, 3)):
                per_second += RATE_STEP
        yield Result(f"systems_sustained_{name}", {"events_per_s": per_second})


def compare_isolation(run: Run) -> Iterator[Result]:
    """Measure a healthy tenant beside another's backlog, and then beside receivers that hang."""
    customers = [Customer("t1", "healthy", 100), Customer("t2", "busy", 100)]
    customers += [Customer(f"t{3 + index}", "hanging", workload.HANG_MS) for index in range(HANGING_TENANTS)]
    backlog = [(number / UNPACED, 1) for number in range(run.size(5_000, 500))]
    seconds = run.size(10, 2)

    def measure(name: str) -> Metrics:
        with start_system(run, name, customers) as system:
            system.receive(system.emit(share_arrivals(_plan_healthy(WARM_UP_SECONDS))))
            plans = share_arrivals(backlog, PROCESSES - 4) + share_arrivals(_plan_healthy(seconds), 4)
            emissions = system.emit(plans)
            return {
                "backlog_p95_ms": _get_latency_ms(system.receive(emissions), 95),
                "backlog_s": _get_duration(system.receive(emissions, "busy")),
                # The first number is below every system's limit on concurrent requests.
                "hanging_100_p95_ms": _measure_beside_hanging(system, 100),
                "hanging_800_p95_ms": _measure_beside_hanging(system, 800),
            }

    goals = {"backlog_p95_ms": 1.0, "hanging_100_p95_ms": 1.0, "hanging_800_p95_ms": 1.0}
    yield from _compare("systems_isolation", _list_servers_and_app(), measure, goals)


def compare_crashes(run: Run) -> Iterator[Result]:
    """Kill the worker or the queue during a burst, and count the accepted events that never get a response.

    The receivers are slow, so that some requests are open and other events are queued at that moment.
    """
    customers = [Customer(f"t{rank}", "healthy", 3_000) for rank in range(1, 21)]
    arrivals = [(number / 250, number % len(customers)) for number in range(1_750)]
    for name in _list_servers_and_app():
        metrics: Metrics = {}
        for part in ("worker", "queue"):
            with start_system(run, name, customers) as system:
                metrics |= _add_prefix(part, _measure_crash(system, part, arrivals))
        targets = () if name in PROGRAMS else (at_most("worker_lost", 0), at_most("queue_lost", 0))
        yield Result(f"systems_crashes_{name}", metrics, targets)


def compare_capacity(run: Run) -> Iterator[Result]:
    """Send a backlog to each of several receivers with a limited capacity, after light traffic."""
    customers = list(capacity.BACKLOGS)
    groups = [customer.group for customer in customers]
    light_traffic = capacity.plan_light_traffic(run.size(8, 1))
    backlogs = capacity.plan_backlogs(percent=run.size(100, 4))
    for name in _list_servers_and_app():
        metrics: Metrics = {}
        with start_system(run, name, customers) as system, ThreadPoolExecutor(len(groups)) as executor:
            emissions = system.emit(share_arrivals(light_traffic))
            for group in groups:
                system.receive(emissions, group)
            emissions = system.emit(share_arrivals(backlogs))
            # The threads give all receivers the same deadline.
            arrivals = list(executor.map(partial(system.find_arrivals, emissions), groups))
            for customer, answered in zip(customers, arrivals, strict=True):
                figures = capacity.summarize_log(system.stage.receiver.list_jobs(customer.group), customer)
                figures["unfinished"] = len(system.select(emissions, customer.group)) - len(answered)
                metrics |= _add_prefix(customer.group, figures)
        limited = [f"{group}_{key}" for group in groups for key in ("duplicates", "unfinished")]
        targets = () if name in PROGRAMS else tuple(at_most(metric, 0) for metric in limited)
        yield Result(f"systems_capacity_{name}", metrics, targets)


def _list_servers_and_app() -> list[str]:
    return [name for name in list_systems() if name not in ("django_webhook2", "floor")]


def _compare(
    title: str, names: list[str], measure: Callable[[str], Metrics], goals: Metrics
) -> Iterator[Result]:
    results = {}
    for name in names:
        results[name] = measure(name)
        yield Result(f"{title}_{name}", dict(results[name]))
    servers = [results[name] for name in PROGRAMS if name in results]
    if servers and "run" in results:
        ratios = {
            f"{key}_ratio": round(results["run"][key] / min(server[key] for server in servers), 3)
            for key in goals
        }
        yield Result(title, ratios, tuple(at_most(f"{key}_ratio", goal) for key, goal in goals.items()))


def _measure_steady(run: Run, system: System, per_second: int, seconds: int) -> Metrics:
    warm_up = workload.plan_arrivals(per_second * WARM_UP_SECONDS, per_second)
    system.receive(system.emit(share_arrivals(warm_up)))
    count = per_second * seconds
    plans = share_arrivals(workload.plan_arrivals(count, per_second))
    with profile.profiling([system.setup.worker.pid]) if run.profile else contextlib.nullcontext():
        meter = Meter({**system.pids, "receiver": system.stage.receiver.pid})
        emissions = system.emit(plans)
        system.wait_for_requests(len(system.select(emissions, "healthy")), "healthy")
        used = meter.used() | {"emitter": system.emitter_seconds}
    arrivals = system.receive(emissions)
    cpu_ms = {f"{part}_cpu_ms": round(used[part] / count * 1000, 2) for part in system.pids}
    memory = {f"{part}_mb": round(proportional_mb(pid)) for part, pid in system.pids.items()}
    return {
        **cpu_ms,
        "total_cpu_ms": round(sum(cpu_ms.values()), 2),
        "wait_ms": _get_percentile_ms((emission.wait_seconds for emission in emissions), 50),
        "p50_ms": _get_latency_ms(arrivals, 50),
        "p99_ms": _get_latency_ms(arrivals, 99),
        **memory,
        "total_mb": sum(memory.values()),
        "requests_per_event": round(system.stage.receiver.count() / count, 2),
        "other_cores": round(used["others"] / seconds, 2),
    }


def _keeps_up(system: System, per_second: int, seconds: int) -> bool:
    planned = workload.plan_arrivals(per_second * seconds, per_second)
    emissions = system.emit(share_arrivals(planned))
    emit_times = [emission.at for emission in emissions]
    emit_lateness = max(emit_times) - min(emit_times) - (planned[-1][0] - planned[0][0])
    arrivals = system.receive(emissions)
    return max(emit_lateness, _get_latency_ms(arrivals, 99) / 1000) < MAX_LATENESS_SECONDS


def _measure_burst(system: System, count: int) -> Metrics:
    emissions = system.emit(share_arrivals(workload.plan_arrivals(count, UNPACED)))
    # A server's next retry can be due after the benchmark has stopped waiting.
    is_server = system.setup.client in PROGRAMS
    arrivals = system.find_arrivals(emissions, "healthy") if is_server else system.receive(emissions)
    return {
        "missing": len(system.select(emissions, "healthy")) - len(arrivals),
        "s": _get_duration(arrivals),
        "99_percent_s": round(percentile(sorted(arrivals.values()), 99) - min(arrivals), 1),
        "emit_s": round(max(arrivals) - min(arrivals), 1),
    }


def _measure_beside_hanging(system: System, count: int) -> float:
    """Emit `count` events to receivers that hang, and return the healthy tenant's p95 after that."""
    system.emit(share_arrivals([(number / UNPACED, 2 + number % HANGING_TENANTS) for number in range(count)]))
    return _get_latency_ms(system.receive(system.emit(share_arrivals(_plan_healthy(4)))), 95)


def _measure_crash(system: System, part: str, arrivals: Plan) -> Metrics:
    worker = system.setup.worker
    victim = worker if part == "worker" else system.setup.queue
    system.stage.receiver.reset()
    with ThreadPoolExecutor(1) as executor:
        emitting = executor.submit(system.try_to_emit, share_arrivals(arrivals))
        time.sleep(arrivals[-1][0] / 2)
        victim.kill()
        time.sleep(OUTAGE_SECONDS)
        victim.start()
        emissions = emitting.result()
    time.sleep(RECONNECT_SECONDS)
    emissions += system.try_to_emit(share_arrivals(_plan_healthy(2)))
    accepted = [emission for emission in emissions if not emission.error]
    received = system.find_arrivals(accepted, "healthy")
    is_restarted = len(received) < len(accepted)
    if is_restarted:  # An event is not lost if it only waits for a worker that did not reconnect.
        worker.restart()
        received = system.find_arrivals(accepted, "healthy")
    return {
        "accepted": len(accepted),
        "lost": len(accepted) - len(received),
        "needed_restart": is_restarted,
        "longest_delay_s": round(_get_latency_ms(received, 100) / 1000),
    }


def _plan_healthy(seconds: int) -> Plan:
    return [(number / HEALTHY_PER_SECOND, 0) for number in range(HEALTHY_PER_SECOND * seconds)]


def _get_duration(arrivals: dict[float, float]) -> float:
    """Return the seconds from the first emit to the last arrival."""
    return round(max(arrivals.values()) - min(arrivals), 1)


def _get_latency_ms(arrivals: dict[float, float], percent: int) -> float:
    return _get_percentile_ms((arrived - emitted for emitted, arrived in arrivals.items()), percent)


def _get_percentile_ms(seconds: Iterable[float], percent: int) -> float:
    return round(percentile(sorted(seconds), percent) * 1000, 2)


def _add_prefix(prefix: str, metrics: Metrics) -> Metrics:
    return {f"{prefix}_{key}": value for key, value in metrics.items()}
