"""The limit of a rollback moves with each release. See `docs/contributing/release.md`."""

import gzip
import re

from webhooks_app.migrations import _rollback

from .releases import DATA, PREVIOUS_RELEASE


def test_rollback_stops_at_the_last_migration_of_the_previous_release():
    dump = gzip.decompress((DATA / PREVIOUS_RELEASE / "sqlite.sql.gz").read_bytes()).decode()
    numbers = re.findall(r"""INSERT INTO "django_migrations" VALUES\(\d+,'webhooks_app','(\d{4})_""", dump)
    limit = _rollback.PREVIOUS_RELEASE, _rollback.LAST_RELEASED_MIGRATION
    assert limit == (PREVIOUS_RELEASE, max(numbers)), "Update webhooks_app/migrations/_rollback.py."
