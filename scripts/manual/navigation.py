"""A Sphinx extension that builds the site's navigation from the table of contents in docs/README.md.

That page consists of `<details>` elements with Markdown links, which a git host also displays.
"""

import posixpath
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sphinx.application import Sphinx

_SECTION = re.compile(r"<summary>(?P<title>.+?)</summary>(?P<links>.*?)</details>", re.DOTALL)
_LINK = re.compile(r"\[(?P<title>.+?)\]\((?P<path>.+?)\.md\)")


@dataclass(frozen=True)
class Section:
    """A group of pages. `pages` maps each page's Sphinx document name to its title."""

    title: str
    pages: dict[str, str]


def parse_sections(text: str, directory: str) -> list[Section]:
    """Return the sections of a table of contents whose links are relative to `directory`."""
    sections = []
    for section in _SECTION.finditer(text):
        pages = {
            posixpath.normpath(f"{directory}/{link['path']}"): link["title"]
            for link in _LINK.finditer(section["links"])
        }
        sections.append(Section(section["title"], pages))
    return sections


def _read_sections(app: Sphinx) -> list[Section]:
    text = Path(app.srcdir, f"{app.config.root_doc}.md").read_text("utf-8")
    return parse_sections(text, posixpath.dirname(app.config.root_doc))


def _add_toctree(app: Sphinx, docname: str, source: list[str]) -> None:
    """Give Sphinx the order of the pages. It then links neighbors, and warns about unlisted pages."""
    if docname == app.config.root_doc:
        entries = "".join(f"/{page}\n" for section in _read_sections(app) for page in section.pages)
        source[0] += f"\n```{{toctree}}\n:hidden:\n\n{entries}```\n"


def _add_sections(app: Sphinx, pagename: str, template: str, context: dict[str, Any], *_: Any) -> None:
    context["sections"] = _read_sections(app)


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.connect("source-read", _add_toctree)
    app.connect("html-page-context", _add_sections)
    return {"parallel_read_safe": True}
