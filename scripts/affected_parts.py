"""Which parts of the release check a changed file can affect."""

from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path

from scripts.suites import PARTS, POSTGRESQL, ROOT

ALL_PARTS = (*PARTS, POSTGRESQL.name)
# The parts for the packages and modules of `webhooks_app`, besides `everyday`.
_SOURCES = {
    "portal admin pages templatetags templates static locale": "interfaces customers browser nonces",
    "api management checks testing event_types conf": "interfaces customers projects upgrades",
    "notifications agents inbound importing scrubbing": "interfaces",
    "connect": "projects grids",
    "ops actions db/tenancy.py": "interfaces pipeline sqlite postgresql network",
    "worker tasks.py runtime": "workers chaos large_events network",
    "pipeline core": (
        "pipeline workers interfaces customers sqlite postgresql grids chaos large_events network"
    ),
    "destinations topics": "destinations workers",
    "net": "destinations workers grids large_events network",
    "db models migrations": "upgrades pipeline projects sqlite postgresql network",
}
_PUBLIC_MODULES = "interfaces upgrades"
# The parts for other files. Tests run the manual's examples, and the README's steps.
_OTHER_FILES = {
    "project/* scripts/* bench/* .github/* .ci/* Makefile Dockerfile docker-compose*": "projects workers",
    "docs/* *.md": "interfaces projects",
}


def list_affected_parts(paths: Iterable[str]) -> set[str]:
    """Return the parts to repeat after these files have changed. An unknown file affects all parts."""
    return {part for path in paths for part in ("everyday", *_list_parts(path))}


def _list_parts(path: str) -> Iterable[str]:
    top, _, rest = path.partition("/")
    if top == "webhooks_app":
        found = [
            parts for names, parts in _SOURCES.items() if any(_is_in(rest, name) for name in names.split())
        ]
        return " ".join(found).split() or (ALL_PARTS if "/" in rest else _PUBLIC_MODULES.split())
    for patterns, parts in _OTHER_FILES.items():
        if any(fnmatchcase(path, pattern) for pattern in patterns.split()):
            return parts.split()
    is_in_test_folder = top == "tests" and "/" in rest and not rest.startswith(("support/", "testapp/"))
    return (set(_list_test_parts(path)) if is_in_test_folder else None) or ALL_PARTS


def _list_test_parts(path: str) -> Iterator[str]:
    """A test module affects the parts that run it. Any other file affects the tests that may use it."""
    if fnmatchcase(path, "*/test_*.py"):
        modules = [ROOT / path]
    else:
        folders = _list_using_folders(path.split("/")[1])
        modules = [module for folder in folders for module in ROOT.glob(f"tests/{folder}/**/test_*.py")]
    for suite in (*PARTS.values(), POSTGRESQL):
        selected = [ROOT / pattern.partition("::")[0] for pattern in suite.list_paths()]
        if any(module.is_relative_to(parent) for module in modules for parent in selected):
            yield suite.name
    if any(map(_has_chaos_tests, modules)):
        yield "chaos"


@cache
def _list_using_folders(folder: str) -> set[str]:
    """Return a folder of `tests`, and those that import from it."""
    users = [path for path in ROOT.glob("tests/*/**/*.py") if f"tests.{folder}" in path.read_text("utf-8")]
    return {folder, *(path.relative_to(ROOT).parts[1] for path in users)}


def _has_chaos_tests(module: Path) -> bool:
    if module.is_relative_to(ROOT / "tests/chaos"):
        return True
    return module.exists() and "mark.chaos" in module.read_text("utf-8")


def _is_in(path: str, name: str) -> bool:
    return path == name or path.startswith(f"{name}/")
