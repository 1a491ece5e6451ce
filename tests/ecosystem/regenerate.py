"""Record what the operations give on the releases, in `tests/ecosystem/data`.

The script runs the releases' own code, so it needs the git history and PostgreSQL. Never edit the files.
"""

import argparse
import sys
import tempfile
from pathlib import Path

from scripts.services import Postgres
from tests.compat.releases import extract_release

from .comparison import VERSIONS
from .environment import check_package, install_packages
from .packages import PACKAGES


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.ecosystem.regenerate", description=__doc__)
    parser.add_argument("packages", nargs="*", help=f"the default is all of {', '.join(PACKAGES)}")
    parser.add_argument("--newest", action="store_true", help="record only the newest release")
    arguments = parser.parse_args()
    if unknown := set(arguments.packages) - PACKAGES.keys():
        parser.error(f"unknown package {min(unknown)!r}")
    python = install_packages()
    with Postgres(durable=False) as server:
        for version in VERSIONS[-1:] if arguments.newest else VERSIONS:
            with tempfile.TemporaryDirectory() as directory:
                extract_release(version, Path(directory))
                for package in arguments.packages or PACKAGES:
                    result = check_package(
                        python, package, server.url, source=Path(directory), release=version
                    )
                    if result.returncode:
                        sys.exit(f"{package} could not be recorded on {version}:\n{result.stdout}")


if __name__ == "__main__":
    main()
