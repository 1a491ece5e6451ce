"""Check the cases of the selected package, and print the faults."""

import gc
import logging
import sys
import tempfile

import django
from django.conf import settings

from tests.support.plugins import network


def main() -> int:
    # These modules import models.
    from django.contrib import admin

    from tests.ecosystem.cases.models import module

    from .database import create_tables
    from .faults import find_faults
    from .variants import ALL_VARIANTS, DEFAULT_VARIANTS

    if hasattr(module, "ready"):
        module.ready()
    for case in module.CASES:
        if case.admin:
            admin.site.register(case.model, case.admin)
    create_tables()
    variants = ALL_VARIANTS if "--all" in sys.argv else DEFAULT_VARIANTS
    reports = [find_faults(case, variants) for case in module.CASES]
    for report in reports:
        report.print(settings.PACKAGE)
    return int(any(report.faults for report in reports))


if __name__ == "__main__":
    network.install()
    gc.disable()  # The processes are short-lived, and a collection would copy the pages that they share.
    with tempfile.TemporaryDirectory() as folder:
        settings.MEDIA_ROOT = f"{folder}/media"
        django.setup()
        logging.getLogger("django.request").disabled = True  # The report includes these exceptions.
        sys.exit(main())
