"""Record the new releases in `tests/compat/data`: `python -m tests.compat.regenerate`.

The script runs the release's own code, so it needs the git history and PostgreSQL. The keys in the files
belong to these test databases only. For a new release, add its commit to `releases.RELEASES` first. Never
edit the recorded files. Existing database dumps are kept, and only the previous release's interface is.
"""

import tempfile
from pathlib import Path

from scripts.servers.postgres import Postgres

from .dumps import dump
from .releases import DATA, PREVIOUS_RELEASE, RELEASES, extract_release, run_module


def record(version: str, source: Path) -> None:
    extract_release(version, source)
    target = DATA / version
    target.mkdir(parents=True, exist_ok=True)
    if version == PREVIOUS_RELEASE:
        interface = run_module("tests.compat.interface", source=source, database_url="sqlite://:memory:")
        for path in DATA.glob("*/interface.json"):
            path.unlink()
        (target / "interface.json").write_text(interface)
    if (target / "sqlite.sql.gz").exists():
        return
    with Postgres(durable=False) as server:
        urls = {"sqlite": f"sqlite:///{source}/db.sqlite3", "postgresql": server.create_database("release")}
        for vendor, url in urls.items():
            manifest = run_module("tests.compat.fill", source=source, database_url=url)
            (target / f"{vendor}.json").write_text(manifest)
            dump(url, target / f"{vendor}.sql.gz")


if __name__ == "__main__":
    for release in RELEASES:
        needed_file = "interface.json" if release == PREVIOUS_RELEASE else "sqlite.sql.gz"
        if not (DATA / release / needed_file).exists():
            with tempfile.TemporaryDirectory() as directory:
                record(release, Path(directory))
