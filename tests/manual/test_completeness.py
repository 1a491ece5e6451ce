"""Each Python example on these pages is run by a test in this package."""

import ast
from pathlib import Path

import pytest

from tests.support import manual
from tests.support.manual import find_example, read_examples

PAGES = [
    "howto/batches.md",
    "howto/broadcast.md",
    "howto/copy.md",
    "howto/dead-letters.md",
    "howto/delay-and-debounce.md",
    "howto/event-types.md",
    "howto/filters.md",
    "howto/model-events.md",
    "howto/own-users.md",
    "howto/owner-emails.md",
    "howto/personal-data.md",
    "howto/portal-embed.md",
    "howto/portal-layout.md",
    "howto/portal.md",
    "howto/pull.md",
    "howto/slow-receivers.md",
    "howto/verify-urls.md",
    "reference/emit.md",
    "reference/event-types.md",
    "reference/limits.md",
    "reference/model-events.md",
    "reference/personal-data.md",
]
# Any other block counts as Python, including one that is marked `py` or is not marked at all.
OTHER_LANGUAGES = {"css", "django", "html", "json", "jsx", "sh"}


@pytest.fixture(scope="module")
def calls():
    """The page and text of each call of `run_example()`, read from the source so that no test has to run."""
    trees = [ast.parse(file.read_text("utf-8")) for file in Path(__file__).parent.glob("*.py")]
    return [
        [ast.literal_eval(argument) for argument in node.args]
        for tree in trees
        for node in ast.walk(tree)
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "run_example"
    ]


def list_untested_lines(page, calls):
    tested = {find_example(page, text) for called_page, text in calls if called_page == page}
    examples = [example for example in read_examples(page) if example.language not in OTHER_LANGUAGES]
    return [example.line for example in examples if example not in tested]


@pytest.mark.parametrize("page", PAGES)
def test_every_python_example_is_run(page, calls):
    lines = list_untested_lines(page, calls)
    assert not lines, f"Add a test that calls run_example() for the blocks at lines {lines} of docs/{page}."


@pytest.mark.parametrize(
    "block",
    [
        "```python\nnew()\n```",
        "```py\nnew()\n```",
        "```\nnew()\n```",
        "~~~python\nnew()\n~~~",
        "  ```python\n  new()\n  ```",
    ],
)
def test_new_example_is_noticed(block, monkeypatch, tmp_path):
    monkeypatch.setattr(manual, "DOCS", tmp_path)
    (tmp_path / "page.md").write_text(f"```python\nold()\n```\n\n{block}\n\n```sh\nls\n```\n")
    assert list_untested_lines("page.md", [("page.md", "old()")]) == [5]
