"""The contributors' pages lead to code and tests that exist, and leave out none."""

import re

import pytest

from tests.support.sources import ROOT

APP = ROOT / "webhooks_app"
TESTS = ROOT / "tests"


def read_table(heading):
    """Return the names in each cell of the table in tests/README.md whose first column has this heading."""
    text = (TESTS / "README.md").read_text("utf-8")
    rows = text[text.index(f"| {heading} |") :].partition("\n\n")[0].splitlines()[2:]
    return [[re.findall("`(.+?)`", cell) for cell in row.strip("|").split("|")] for row in rows]


def has_tests(path):
    return path.is_file() or any(path.rglob("test_*.py"))


@pytest.fixture(scope="module")
def packages():
    return read_table("Code in `webhooks_app/`")


def test_table_has_every_package(packages):
    names = [name for code, _, _ in packages for name in code]
    assert {f"{path.parent.name}/" for path in APP.glob("*/__init__.py")} <= set(names)
    assert [name for name in names if not (APP / name).exists()] == []


def test_table_leads_to_tests(packages):
    assert [code for code, own, _ in packages if not own] == []
    paths = [path for _, own, others in packages for path in (*own, *others)]
    assert [path for path in paths if not has_tests(TESTS / path)] == []


def test_each_folder_is_listed_with_its_namesake_or_as_a_suite(packages):
    namesakes = {
        name.removesuffix(".py").removesuffix("/")
        for code, own, _ in packages
        for name in code
        if name.replace(".py", "/") in own
    }
    suites = [name for names, _ in read_table("Suite") for name in names]
    folders = {path.relative_to(TESTS).parts[0] for path in TESTS.rglob("test_*.py")}
    assert sorted([*namesakes, *suites]) == sorted(folders)


def test_recipes_name_files_and_identifiers_that_exist():
    text = (ROOT / "docs/contributing/recipes.md").read_text("utf-8")
    paths = {
        ROOT / path if path.startswith("tests/") else APP / path
        for path in re.findall(r'[`" ]((?:\w+/)+\w+\.py|\w+\.py)\b', text)
    }
    assert len(paths) > 20
    assert [path for path in paths if not path.is_file()] == []
    source = "".join(path.read_text("utf-8") for path in paths)
    identifiers = set(re.findall(r"`(\w+)(?:\(\))?`", text))
    assert [name for name in identifiers if not re.search(rf"\b{name}\b", source)] == []
