"""Run random concurrent transactions, and print the wrong rows, the deadlocks and the costs of each mode.

A mode is "unconnected", "current", a release such as "0.15.0", or a folder with a `webhooks_app` package.
The command starts PostgreSQL unless TEST_DATABASE_URL is set, and fails if the current code has a fault.
"""

import argparse
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import django

from tests.compat.releases import RELEASES, ROOT, environment, extract_release


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.connect.concurrent", description=__doc__)
    parser.add_argument("modes", nargs="*", default=["unconnected", "0.15.0", "current"])
    parser.add_argument("-n", "--transactions", type=int, default=600, help="for each mode; in rounds of 12")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--only", default="*", help="a pattern of configurations, such as 'orders-*-drf-row'")
    parser.add_argument("--no-bulk", action="store_true", help="omit bulk writes, which 0.15.0 ignores")
    parser.add_argument("--no-emit", action="store_true", help="omit the calls of emit()")
    parser.add_argument("--no-kills", action="store_true", help="terminate no connections")
    parser.add_argument("-v", "--verbose", action="store_true", help="describe each fault")
    parser.add_argument("--child", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.transactions < 1:
        parser.error("The number of transactions must be positive.")
    for mode in () if options.child else options.modes:
        if mode not in ("unconnected", "current", *RELEASES) and not Path(mode, "webhooks_app").is_dir():
            parser.error(f"{mode} is neither a mode nor a folder with a webhooks_app package.")
    return options


def run_mode(mode, server_url):
    """Return the exit code of a process that has the mode's package, and a database of its own."""
    from tests.support.databases import made

    with TemporaryDirectory() as folder, made(server_url) as url:
        source = ROOT if mode in ("unconnected", "current") else Path(mode).resolve()
        if mode in RELEASES:
            source = Path(folder)
            extract_release(mode, source)
        variables = environment(database_url=url)
        variables["DJANGO_SETTINGS_MODULE"] = "tests.connect.concurrent.settings"
        command = [sys.executable, "-m", "tests.connect.concurrent", *sys.argv[1:], f"--child={mode}"]
        return subprocess.run(command, cwd=source, env=variables, check=False).returncode


def run_modes(modes):
    from scripts.test import servers

    with ExitStack() as stack:
        server_url = os.environ.get("TEST_DATABASE_URL")
        if not server_url:
            server_url = stack.enter_context(servers(["postgresql"]))["TEST_DATABASE_URL"]
        codes = {}
        for mode in modes:
            print(f"== {mode} ==", flush=True)
            codes[mode] = run_mode(mode, server_url)
    return codes.get("current", 0)


def main():
    options = parse_arguments()
    if options.child is None:
        return run_modes(options.modes)
    django.setup()
    from .project import run

    return 0 if run(options) else 1


if __name__ == "__main__":
    sys.exit(main())
