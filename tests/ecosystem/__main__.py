"""Check `connect_model()` in the working tree with some packages, or with all of them."""

import argparse
import sys

from scripts.services import Postgres

from .environment import check_package, install_packages
from .packages import PACKAGES


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.ecosystem", description=__doc__)
    parser.add_argument("packages", nargs="*", help=", ".join(PACKAGES))
    parser.add_argument("--all", action="store_true", help="try each option with and without a transaction")
    arguments = parser.parse_args()
    if unknown := set(arguments.packages) - PACKAGES.keys():
        parser.error(f"unknown package {min(unknown)!r}")
    python = install_packages()
    status = 0
    with Postgres(durable=False) as server:
        for package in arguments.packages or PACKAGES:
            result = check_package(python, package, server.url, *(["--all"] if arguments.all else []))
            print(result.stdout, end="", flush=True)
            status = status or result.returncode
    return status


if __name__ == "__main__":
    sys.exit(main())
