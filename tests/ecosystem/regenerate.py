"""Record what the operations give on the previous release, in `tests/ecosystem/data`.

The script runs the release's own code, so it needs the git history and PostgreSQL. Never edit the files.
"""

import argparse
import shutil
import sys
import tempfile
from pathlib import Path

from scripts.services import Postgres
from tests.compat.releases import PREVIOUS_RELEASE, extract_release

from .comparison import DATA
from .environment import check_package, install_packages
from .packages import PACKAGES


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.ecosystem.regenerate", description=__doc__)
    parser.add_argument("packages", nargs="*", help=f"the default is all of {', '.join(PACKAGES)}")
    arguments = parser.parse_args()
    if unknown := set(arguments.packages) - PACKAGES.keys():
        parser.error(f"unknown package {min(unknown)!r}")
    python = install_packages()
    with Postgres(durable=False) as server, tempfile.TemporaryDirectory() as directory:
        source = Path(directory)
        extract_release(PREVIOUS_RELEASE, source)
        for package in arguments.packages or PACKAGES:
            result = check_package(python, package, server.url, source=source, release=PREVIOUS_RELEASE)
            if result.returncode:
                sys.exit(f"{package} could not be recorded on {PREVIOUS_RELEASE}:\n{result.stdout}")
    for folder in DATA.glob("*/"):
        if folder.name != PREVIOUS_RELEASE:
            shutil.rmtree(folder)


if __name__ == "__main__":
    main()
