"""Check the cases of the selected package, and print the faults. On a release, record their results."""

import gc
import logging
import sys
import tempfile
from itertools import product

import django
from django.conf import settings

from tests.ecosystem.comparison import CHANGED, compare, read_record, write_record
from tests.support.plugins import network


def main() -> int:
    # These modules import models.
    from django.contrib import admin

    from tests.ecosystem.cases.models import module

    from .database import create_tables

    if hasattr(module, "ready"):
        module.ready()
    for case in module.CASES:
        if case.admin:
            admin.site.register(case.model, case.admin)
    create_tables()
    if hasattr(module, "finish_tables"):
        module.finish_tables()
    return record_release(module) if settings.RELEASE else check_working_tree(module)


def record_release(module) -> int:
    from .recording import summarize_records
    from .variants import DEFAULT_VARIANTS, get_options, record_variant

    results = {}
    for case, variant in product(module.CASES, DEFAULT_VARIANTS):
        records = record_variant(case, get_options(case, variant), variant.mode)
        results |= summarize_records(case, variant, records)
    write_record(settings.PACKAGE, results)
    return 0


def check_working_tree(module) -> int:
    from .faults import find_faults
    from .variants import ALL_VARIANTS, DEFAULT_VARIANTS

    variants = ALL_VARIANTS if "--all" in sys.argv else DEFAULT_VARIANTS
    reports = [find_faults(case, variants) for case in module.CASES]
    results = {}
    for report in reports:
        report.print(settings.PACKAGE)
        assert results.keys().isdisjoint(report.results), "Two cases have the same model and scenario."
        results |= report.results
    faults = list(compare(results, read_record(settings.PACKAGE), CHANGED.get(settings.PACKAGE, {})))
    for operation, message in faults:
        print(f"FAILED {settings.PACKAGE} {operation.scenario}, {operation.step!r}")
        print(f"  in: {operation.variant}\n  5: {message}\n")
    if hasattr(module, "check_current_code"):
        module.check_current_code()
    return int(bool(faults) or any(report.faults for report in reports))


if __name__ == "__main__":
    network.install()
    gc.disable()  # The processes are short-lived, and a collection would copy the pages that they share.
    with tempfile.TemporaryDirectory() as folder:
        settings.MEDIA_ROOT = f"{folder}/media"
        django.setup()
        logging.getLogger("django.request").disabled = True  # The report includes these exceptions.
        sys.exit(main())
