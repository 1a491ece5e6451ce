"""The upgrade page, the changelog and the version agree with the record of the releases.

A release's commit sets the version, and a second commit adds it to the table. It may stay unrecorded until
the next version starts. See `docs/contributing/release.md`.
"""

import gzip
import re
import subprocess
from datetime import date
from typing import NamedTuple

import pytest

from webhooks_app import __version__

from .releases import DATA, RELEASES, ROOT

PAGE = (ROOT / "docs/howto/upgrade.md").read_text()


class Row(NamedTuple):
    """A row of the table of releases."""

    version: str
    date: str
    commit: str
    migration: str


ROWS = [Row(*cells) for cells in re.findall(r"(?m)^\| (\d\S+) \| (\S+) \| `(\w+)` \| `(\d+)` \|$", PAGE)]


def list_named_releases():
    """Return the commit of each recorded release, and that of the current version if the table names it."""
    releases = dict(RELEASES)
    for row in ROWS:
        if row.version == __version__:
            releases.setdefault(row.version, row.commit)
    return releases


def read_last_migration(version):
    if version == __version__:
        return max(path.name[:4] for path in ROOT.glob("webhooks_app/migrations/[0-9]*.py"))
    dump = gzip.decompress((DATA / version / "sqlite.sql.gz").read_bytes()).decode()
    return max(re.findall(r"""INSERT INTO "django_migrations" VALUES\(\d+,'webhooks_app','(\d{4})_""", dump))


def test_each_release_has_its_commit_and_its_last_migration():
    releases = reversed(list_named_releases().items())
    expected = [(version, commit, read_last_migration(version)) for version, commit in releases]
    assert [(row.version, row.commit, row.migration) for row in ROWS] == expected


def test_releases_are_listed_newest_first():
    days = [date.fromisoformat(row.date) for row in ROWS]
    assert days == sorted(days, reverse=True)


def test_changelog_dates_each_release_and_only_a_release_has_its_version():
    sections = re.findall(r"(?m)^## (\d\S+) \((\S+)\)$", (ROOT / "CHANGELOG.md").read_text())
    (version, day), *earlier = sections
    assert version == __version__.removesuffix(".dev0")
    assert (day == "unreleased") == (version != __version__)
    # The changelog ends with the steps for the oldest releases, which have no sections of their own.
    listed = [(row.version, row.date) for row in ROWS if row.version != version]
    assert earlier
    assert earlier == listed[: len(earlier)]


def test_changed_package_does_not_keep_the_version_of_a_named_release():
    commit = list_named_releases().get(__version__)
    if commit is None:
        return
    command = ["git", "diff", "--name-only", commit, "--", "webhooks_app"]
    changes = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    if changes.returncode:
        pytest.skip(f"not run, optional: the git history does not include version {__version__}")
    assert not changes.stdout, 'See "Start the next version" in docs/contributing/release.md.'
