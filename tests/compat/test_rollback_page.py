"""The page about rollbacks agrees with the databases that the releases migrated."""

import gzip
import re

from .releases import DATA, RELEASES, ROOT


def read_last_migration(version):
    dump = gzip.decompress((DATA / version / "sqlite.sql.gz").read_bytes()).decode()
    return max(re.findall(r"""INSERT INTO "django_migrations" VALUES\(\d+,'webhooks_app','(\d{4})_""", dump))


def test_each_release_has_its_last_migration_and_its_command():
    page = (ROOT / "docs/howto/upgrade.md").read_text()
    expected = []
    for version in reversed(RELEASES):
        number = read_last_migration(version)
        expected.append(f"| {version} | `{number}` | `python manage.py migrate webhooks_app {number}` |")
    assert [line for line in page.splitlines() if "migrate webhooks_app" in line] == expected
