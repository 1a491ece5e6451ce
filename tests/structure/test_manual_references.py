"""The lint check for references to the manual."""

import pytest

from scripts.manual.references import find_broken_references

# Paths are built from this name, so that the check does not report this file.
DOCS = "docs"
PAGE = "# Guide\n\n## Run `emit()` twice\n\n## Options\n\n## E001\n\n```sh\n# A comment\n```\n"


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("webhooks_app/a.py", f"See {DOCS}/guide.md.", None),
        ("webhooks_app/a.py", f"See `{DOCS}/guide.md#run-emit-twice`.", None),
        ("webhooks_app/a.py", f'See "Options" in\n    {DOCS}/guide.md.', None),
        ("webhooks_app/a.py", f"https://example.com/{DOCS}/theirs.md", None),
        ("webhooks_app/a.py", f"See {DOCS}/gone.md.", "gone.md does not exist"),
        ("project/templates/a.html", f"{DOCS}/guide.md#gone", "guide.md has no section #gone"),
        ("compose.yml", f"# {DOCS}/guide.md#a-comment", "guide.md has no section #a-comment"),
        ("webhooks_app/static/a.js", f'"Gone" in `{DOCS}/guide.md`', 'guide.md has no section "Gone"'),
        ("webhooks_app/checks/a.py", 'error("E001")', None),
        ("webhooks_app/checks/a.py", 'warning("W001")', 'reference/checks.md has no section "W001"'),
    ],
)
def test_broken_references_are_reported(tmp_path, name, text, problem):
    files = {f"{DOCS}/guide.md": PAGE, f"{DOCS}/reference/checks.md": PAGE, name: f"First line\n{text}\n"}
    for path, content in files.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(content)
    assert list(find_broken_references(tmp_path)) == ([f"{name}:2: {DOCS}/{problem}"] if problem else [])
