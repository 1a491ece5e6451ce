"""The metadata, the images and the workflow name the versions that the tests run on."""

import re
import sys
import tomllib

import django
import pytest

from tests.support.sources import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
PYTHON = PROJECT["requires-python"].removeprefix(">=")


def test_classifiers_name_the_tested_versions():
    assert {
        f"Programming Language :: Python :: {sys.version_info.major}.{sys.version_info.minor}",
        f"Framework :: Django :: {django.VERSION[0]}.{django.VERSION[1]}",
    } <= set(PROJECT["classifiers"])


@pytest.mark.parametrize("path", ["Dockerfile", "docs/howto/hosting.md", ".github/workflows/ci.yml"])
def test_images_have_the_required_python(path):
    assert set(re.findall(r"python:?(3\.\d+)", (ROOT / path).read_text())) == {PYTHON}
