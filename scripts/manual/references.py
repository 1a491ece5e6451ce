"""Check that references to the manual lead to a page and section: `python -m scripts.manual.references`.

Sphinx checks the links between pages. This script checks messages, docstrings, templates and other files,
which name a page by its path from the repository root. They can name a section with an anchor after the
path, or with its heading before the path: `"Heading" in PATH`.
"""

import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from markdown_it import MarkdownIt
from mdit_py_plugins.anchors import anchors_plugin

ROOT = Path(__file__).resolve().parents[2]
DIRECTORIES = (".ci", "bench", "docs", "project", "scripts", "tests", "webhooks_app")
SKIPPED_DIRECTORIES = {"__pycache__", "node_modules"}

_REFERENCE = re.compile(
    r'(?:"(?P<heading>[^"\n]+)"\s+in\s+`?)?(?<![\w/.-])(?P<page>docs/[\w/.-]+\.md)(?:#(?P<anchor>[\w-]+))?'
)
# Users look up a system check by its ID.
_CHECK_ID = re.compile(r'"([EW]\d{3})"')
_CHECKS_DIRECTORY = "webhooks_app/checks"
_CHECKS_PAGE = "docs/reference/checks.md"


@cache
def _read_headings(page: Path) -> dict[str, str]:
    """Return the page's headings by anchor."""
    tokens = MarkdownIt().use(anchors_plugin, max_level=6).parse(page.read_text("utf-8"))
    return {
        str(token.attrs["id"]): tokens[index + 1].content
        for index, token in enumerate(tokens)
        if token.type == "heading_open"
    }


def _find_problem(root: Path, page: str, anchor: str | None, heading: str | None) -> str | None:
    if not (root / page).is_file():
        return f"{page} does not exist"
    headings = _read_headings(root / page)
    if anchor and anchor not in headings:
        return f"{page} has no section #{anchor}"
    if heading and heading not in headings.values():
        return f'{page} has no section "{heading}"'
    return None


def _list_files(root: Path) -> list[Path]:
    paths = [*root.iterdir(), *(path for name in DIRECTORIES for path in (root / name).rglob("*"))]
    return sorted(
        path
        for path in paths
        if path.is_file() and SKIPPED_DIRECTORIES.isdisjoint(path.relative_to(root).parts)
    )


def find_broken_references(root: Path) -> Iterator[str]:
    """Yield the file, line and problem of each broken reference."""
    for path in _list_files(root):
        text = path.read_text("utf-8", errors="replace")
        problems = [
            (match, _find_problem(root, match["page"], match["anchor"], match["heading"]))
            for match in _REFERENCE.finditer(text)
        ]
        if path.is_relative_to(root / _CHECKS_DIRECTORY):
            problems += [
                (match, _find_problem(root, _CHECKS_PAGE, None, match[1]))
                for match in _CHECK_ID.finditer(text)
            ]
        for match, problem in problems:
            if problem:
                line = text.count("\n", 0, match.start()) + 1
                yield f"{path.relative_to(root)}:{line}: {problem}"


def main() -> int:
    """Print the broken references and return the exit code."""
    problems = list(find_broken_references(ROOT))
    for problem in problems:
        print(problem)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
