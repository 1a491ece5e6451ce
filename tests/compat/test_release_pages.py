"""The upgrade page, the changelog and the version agree with the record of the releases."""

import gzip
import re
from datetime import date

from webhooks_app import __version__

from .releases import DATA, RELEASES, ROOT


def read_last_migration(version):
    dump = gzip.decompress((DATA / version / "sqlite.sql.gz").read_bytes()).decode()
    return max(re.findall(r"""INSERT INTO "django_migrations" VALUES\(\d+,'webhooks_app','(\d{4})_""", dump))


def test_each_release_has_its_commit_its_last_migration_and_its_command():
    page = (ROOT / "docs/howto/upgrade.md").read_text()
    expected = []
    for version, commit in reversed(RELEASES.items()):
        number = read_last_migration(version)
        command = f"python manage.py migrate webhooks_app {number}"
        expected.append(f"| {version} | `{commit}` | `{number}` | `{command}` |")
    assert [line for line in page.splitlines() if "migrate webhooks_app 0" in line] == expected


def test_changelog_dates_each_release_and_only_a_release_has_its_version():
    headings = re.findall(r"(?m)^## (.*)", (ROOT / "CHANGELOG.md").read_text())
    dates = dict(re.fullmatch(r"(\S+) \((\S+)\)", heading).groups() for heading in headings)
    # A release is recorded after its commit, so the current version is never among the recorded ones.
    current = __version__.removesuffix(".dev0")
    assert list(dates) == [current, *reversed(RELEASES)]
    if current != __version__:
        assert dates.pop(current) == "unreleased"
    days = [date.fromisoformat(text) for text in dates.values()]
    assert days == sorted(days, reverse=True)
