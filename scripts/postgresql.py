"""Run a subset of the tests on the oldest and the newest PostgreSQL: `python -m scripts.postgresql`.

A server can come from Debian's packages or PATH, or from conda-forge if micromamba is installed. Any
arguments are passed to pytest.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from scripts import packages, test
from scripts.conda import install_from_conda_forge, succeeds
from scripts.results import summarize
from scripts.servers.postgres import BIN_VARIABLE, DEBIAN_FOLDER, DEFAULT_LOCALE, LOCALE_VARIABLE, Postgres
from scripts.servers.processes import ServerError
from scripts.services import install_missing
from scripts.suites import POSTGRESQL

# The major version and the locale of each server.
SERVERS = ((15, DEFAULT_LOCALE), (18, "en_US.UTF-8"))
DESCRIBE_SQL = """SELECT current_setting('server_version_num')::int / 10000, datcollate
FROM pg_database WHERE datname = current_database()"""


def read_version(folder: Path) -> int | None:
    """Return the major version of the server in a folder, or None if it has none."""
    try:
        output = subprocess.run([folder / "postgres", "--version"], capture_output=True, text=True).stdout
    except OSError:
        return None
    match = re.search(r"\(PostgreSQL\) (\d+)", output)
    return int(match[1]) if match else None


def find_server(version: int, scratch: Path) -> Path:
    """Return the folder of this version's binaries, and install them in `scratch` if that is necessary."""
    on_path = map(Path, os.get_exec_path())
    for folder in (DEBIAN_FOLDER / str(version) / "bin", *on_path):
        if read_version(folder) == version:
            return folder
    prefix = scratch / str(version)
    if install_from_conda_forge(prefix, f"postgresql={version}"):
        return prefix / "bin"
    raise ServerError(f"it is not installed. Install the package postgresql-{version}, or micromamba")


def has_locale(name: str) -> bool:
    """Return whether the C library has a locale."""
    installed = subprocess.run(["locale", "-a"], capture_output=True, text=True).stdout
    return name.replace("UTF-8", "utf8") in installed.split()


def provide_locale(name: str) -> None:
    """Compile a UTF-8 locale unless it exists. That requires root."""
    if has_locale(name):
        return
    source = name.partition(".")[0]
    if not Path("/usr/share/i18n/locales", source).exists():
        packages.install(["locales"])
    command = ("localedef", "-i", source, "-f", "UTF-8", name)
    if not (succeeds(*command) and has_locale(name)):
        raise ServerError(
            f"the locale is missing. Install the package locales, and run: sudo {' '.join(command)}"
        )


def verify_server(server: Postgres, version: int, locale: str) -> None:
    """Raise ServerError unless a running server has this major version and locale."""
    actual_version, actual_locale = server.sql(DESCRIBE_SQL).split("|")
    if (int(actual_version), actual_locale) != (version, locale):
        raise ServerError(f"the server is PostgreSQL {actual_version} with the locale {actual_locale}")


def run_tests(version: int, locale: str, arguments: Sequence[str]) -> int:
    """Run the tests on one server and return the exit code."""
    # As root, the server runs as another user, who may be unable to read the repository.
    with tempfile.TemporaryDirectory(prefix="wh-postgresql-") as scratch:
        Path(scratch).chmod(0o755)
        provide_locale(locale)
        # The tests that start their own servers inherit these.
        os.environ[BIN_VARIABLE] = str(find_server(version, Path(scratch)))
        os.environ[LOCALE_VARIABLE] = locale
        with Postgres(durable=False) as server:
            verify_server(server, version, locale)
            suite = replace(POSTGRESQL, name=f"postgresql-{version}")
            run = test.run_suite(suite, arguments, {"TEST_DATABASE_URL": server.url})
    not_run = {result.reason for result in run.results if result.reason.startswith("not run")}
    code = test.report(sorted(not_run), [run.exit_code])
    print(*summarize([run], show_slowest=False), sep="\n", flush=True)
    return code


def main(arguments: Sequence[str]) -> int:
    """Run the tests on each server, even after one has failed, and return the exit code."""
    install_missing(POSTGRESQL.servers)
    codes = []
    for version, locale in SERVERS:
        print(f"== PostgreSQL {version} with {locale} ==", flush=True)
        try:
            codes.append(run_tests(version, locale, arguments))
        except ServerError as error:
            print(f"NOT RUN: PostgreSQL {version} with {locale}: {error}", flush=True)
            codes.append(1)
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
