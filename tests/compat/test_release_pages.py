"""The upgrade page, the changelog and the version agree with the record of the releases.

A release's commit sets the version, and a second commit adds it to the table. It may stay unrecorded until
the next version starts. See `docs/contributing/release.md`.
"""

import gzip
import re
import subprocess
from datetime import date

import pytest

from webhooks_app import __version__

from .releases import DATA, RELEASES, ROOT

PAGE = (ROOT / "docs/howto/upgrade.md").read_text()


def list_named_releases():
    """Return the commit of each recorded release, and that of the current version if the table names it."""
    releases = dict(RELEASES)
    if row := re.search(rf"(?m)^\| {re.escape(__version__)} \| `([0-9a-f]+)` ", PAGE):
        releases.setdefault(__version__, row[1])
    return releases


def read_last_migration(version):
    if version == __version__:
        return max(path.name[:4] for path in ROOT.glob("webhooks_app/migrations/[0-9]*.py"))
    dump = gzip.decompress((DATA / version / "sqlite.sql.gz").read_bytes()).decode()
    return max(re.findall(r"""INSERT INTO "django_migrations" VALUES\(\d+,'webhooks_app','(\d{4})_""", dump))


def test_each_release_has_its_commit_its_last_migration_and_its_command():
    expected = []
    for version, commit in reversed(list_named_releases().items()):
        number = read_last_migration(version)
        command = f"python manage.py migrate webhooks_app {number}"
        expected.append(f"| {version} | `{commit}` | `{number}` | `{command}` |")
    assert [line for line in PAGE.splitlines() if "migrate webhooks_app 0" in line] == expected


def test_changelog_dates_each_release_and_only_a_release_has_its_version():
    headings = re.findall(r"(?m)^## (.*)", (ROOT / "CHANGELOG.md").read_text())
    dates = dict(re.fullmatch(r"(\S+) \((\S+)\)", heading).groups() for heading in headings)
    current = __version__.removesuffix(".dev0")
    earlier = [version for version in reversed(RELEASES) if version != __version__]
    assert list(dates) == [current, *earlier]
    if current != __version__:
        assert dates.pop(current) == "unreleased"
    days = [date.fromisoformat(text) for text in dates.values()]
    assert days == sorted(days, reverse=True)


def test_changed_package_does_not_keep_the_version_of_a_named_release():
    commit = list_named_releases().get(__version__)
    if commit is None:
        return
    command = ["git", "diff", "--name-only", commit, "--", "webhooks_app"]
    changes = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    if changes.returncode:
        pytest.skip(f"not run, optional: the git history does not include version {__version__}")
    assert not changes.stdout, 'See "Start the next version" in docs/contributing/release.md.'
