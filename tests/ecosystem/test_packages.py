"""`connect_model()` works with popular Django packages."""

from importlib.util import find_spec
from pathlib import Path

import pytest

from .environment import check_package, install_packages
from .packages import PACKAGES

pytestmark = [pytest.mark.hosts, pytest.mark.once]


@pytest.fixture(scope="module")
def python():
    if find_spec("uv") is None:
        pytest.skip("not run: the tests with other packages need uv (make setup installs it)")
    return install_packages()


@pytest.mark.parametrize("package", PACKAGES)
def test_package(package, python, postgres_url):
    result = check_package(python, package, postgres_url)
    assert result.returncode == 0, result.stdout


def test_every_module_is_listed():
    modules = Path(__file__).with_name("cases").glob("[!_]*.py")
    assert {path.stem for path in modules} - {"models"} == PACKAGES.keys()
