"""Run a case in each variant, and collect the faults."""

from collections import defaultdict
from functools import cache, partial

from . import statements
from .recording import record_case, summarize_records
from .variants import get_options, is_compared, record_variant


class Report:
    """The faults of one case, grouped by step and statement, and the results of its operations."""

    def __init__(self, case):
        self.case = case
        self.faults = defaultdict(dict)
        self.results = {}
        self.step_count = 0

    def add(self, variant, faults):
        for scenario, step, message in faults:
            statement = message.partition(":")[0]
            self.faults[scenario, step, statement].setdefault(variant, message)

    def print(self, package):
        label = f"{package} {self.case.model.__name__}"
        for (scenario, step, _), messages in self.faults.items():
            print(f"FAILED {label}, {scenario}, {step!r}\n  in: {'; '.join(messages)}")
            print(f"  {next(iter(messages.values()))}\n")
        print(f"{label}: {self.step_count} operations, {len(self.faults)} faults")


def find_faults(case, variants):
    """Check a case with each of `variants`, and return a report."""
    report = Report(case)

    @cache
    def record_unconnected(mode, details):
        if details:
            return record_variant(case, None, mode, details)
        # This run also fills Django's caches, which the processes of the other runs inherit.
        return record_case(case, mode, records_versions=True)

    baselines = {(variant.mode, details) for variant in variants for details in ((), variant.details)}
    for mode, details in sorted(baselines):
        faults = _check_each(statements.check_no_errors, record_unconnected(mode, details))
        report.add(", ".join(["not connected", mode, *details]), faults)
    report.step_count = sum(map(len, record_unconnected("atomic", ()).values()))
    if report.faults:  # The case is broken, so it proves nothing about the app.
        return report
    for variant in variants:
        _check_variant(report, variant, partial(record_unconnected, variant.mode))
    return report


def _check_variant(report, variant, record_unconnected):
    name, mode, all_details = variant
    case = report.case
    options = get_options(case, variant)
    unconnected = record_unconnected(())
    plain = record_variant(case, options, mode)
    if is_compared(variant):
        report.results |= summarize_records(case, variant, plain)
    faults = [
        *_check_each(statements.compare_outcomes, unconnected, plain),
        *_check_each(statements.check_notes, plain),
    ]
    if case.has_mirror:
        faults += _check_each(partial(statements.check_mirror, options), plain)
        faults += _check_each(partial(statements.check_unchanged_rows, options), unconnected, plain)
    if case.has_mirror and not case.reads_cache:
        faults += _check_each(partial(statements.check_data_was_committed, options), unconnected, plain)
    report.add(f"{name}, {mode}", faults)

    def compare(details):
        records = record_variant(case, options, mode, details)
        return [
            *_check_each(statements.compare_outcomes, record_unconnected(details), records),
            *_check_each(statements.compare_events, plain, records),
        ]

    # One run has all the details. Only if it differs does each detail run alone, to name the cause.
    if all_details and (together := compare(all_details)):
        alone = {detail: compare((detail,)) for detail in all_details}
        for detail, faults in alone.items() if any(alone.values()) else [("all details", together)]:
            report.add(f"{name}, {mode}, {detail}", faults)


def _check_each(check, *runs):
    """Apply a check to the steps that each scenario has in these runs."""
    for scenario in runs[0]:
        for step, message in check(*(run[scenario] for run in runs)):
            yield scenario, step, message
