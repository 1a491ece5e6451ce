"""The conventions that keep tests and code easy to find."""

import ast

import grimp

from tests.support.sources import ROOT

# Suites that cross the app's packages, and the tests of code that is not part of the app.
OTHER_FOLDERS = {
    "bench",
    "browser",
    "chaos",
    "combinations",
    "compat",
    "conformance",
    "customers",
    "e2e",
    "ecosystem",
    "history",
    "hosts",
    "large_events",
    "manual",
    "mysql",
    "network",
    "project",
    "real_servers",
    "outages",
    "receivers",
    "structure",
    "transports",
    "week",
}


def _is_test(module):
    return module.rpartition(".")[2].startswith("test_")


def test_no_module_imports_a_test_module():
    graph = grimp.build_graph("tests", cache_dir=None)
    importers = {module: graph.find_modules_that_directly_import(module) for module in graph.modules}
    test_modules = list(filter(_is_test, graph.modules))
    assert test_modules
    assert {module: importers[module] for module in test_modules if importers[module]} == {}


def test_each_test_folder_mirrors_the_app_or_is_a_suite():
    app_names = {path.stem for path in (ROOT / "webhooks_app").iterdir()}
    tests = ROOT / "tests"
    folders = {path.relative_to(tests).parts[0] for path in tests.rglob("test_*.py")}
    assert folders - app_names == OTHER_FOLDERS


def test_each_package_says_what_belongs_there():
    packages = list((ROOT / "webhooks_app").rglob("__init__.py"))
    assert packages
    assert [path for path in packages if not ast.get_docstring(ast.parse(path.read_text()))] == []
