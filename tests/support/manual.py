"""Read the code blocks of the manual, so that tests run what the pages show."""

import json
import re
import textwrap
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import module_from_spec
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
CODE_BLOCK = re.compile(
    r"^ *(?P<fence>```+|~~~+)(?P<language>[^\n]*)\n(?P<source>.*?)^ *(?P=fence) *$", re.MULTILINE | re.DOTALL
)
# A first line such as `# shop/apps.py`, `{# templates/base.html #}` or `/* static/theme.css */`.
FILE_COMMENT = re.compile(r"(?:#|\{#|/\*) ([\w/-]+\.\w+)(?: #\}| \*/)?\n")
# A JSON object that is a whole code block, or a whole cell of a table.
PAYLOAD = re.compile(r"```json\n(.*?)```|\| `(\{[^`]*\})` (?=\|)", re.DOTALL)


@dataclass(frozen=True)
class Example:
    """A code block. `line` is the number of the line that opens it."""

    page: str
    line: int
    language: str
    source: str

    @property
    def path(self):
        """The file that a comment in the first line names, or None."""
        comment = FILE_COMMENT.match(self.source)
        return comment and comment[1]

    def create_module(self):
        """Return an empty module for the block. Without a loader, a traceback would cause a warning."""
        name = (self.path or "example").removesuffix(".py").replace("/", ".")
        path = str(DOCS / self.page)
        return module_from_spec(ModuleSpec(name, SourceFileLoader(name, path), origin=path))

    def run(self, namespace):
        """Execute the block in a dictionary. A traceback shows the page and its line numbers."""
        exec(compile("\n" * self.line + self.source, DOCS / self.page, "exec"), namespace)

    def write(self, directory):
        """Save the block as the file that it names."""
        file = directory / self.path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(self.source, "utf-8")


def read_examples(page, language=None):
    """Return the code blocks of a page, given by its path under `docs/`."""
    text = (DOCS / page).read_text("utf-8")
    examples = [
        Example(
            page=page,
            line=text.count("\n", 0, block.start()) + 1,
            language=block["language"].strip(),
            source=textwrap.dedent(block["source"]),
        )
        for block in CODE_BLOCK.finditer(text)
    ]
    return [example for example in examples if language in (None, example.language)]


def find_example(page, text):
    """Return the page's only code block that contains `text`."""
    examples = [example for example in read_examples(page) if text in example.source]
    assert len(examples) == 1, f"{len(examples)} code blocks of {page} contain {text!r}."
    return examples[0]


def read_payloads(page, heading):
    """Return the JSON objects that a page shows between a heading and the next one, in their order."""
    text = (DOCS / page).read_text("utf-8")
    section = re.search(rf"(?ms)^##+ {re.escape(heading)}\n(.*?)(?=^##+ |\Z)", text)[1]
    return [json.loads(block or cell) for block, cell in PAYLOAD.findall(section)]
