"""The classifiers, the nox sessions and the GitHub workflow name the same versions."""

import tomllib

import yaml

from noxfile import VERSIONS
from tests.support.sources import ROOT


def list_classified(prefix):
    classifiers = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["classifiers"]
    return {classifier.removeprefix(prefix) for classifier in classifiers if classifier.startswith(prefix)}


def test_classifiers_name_the_tested_versions():
    assert list_classified("Programming Language :: Python :: ") == {python for python, _ in VERSIONS}
    assert list_classified("Framework :: Django :: ") == {django for _, django in VERSIONS}


def test_workflow_runs_every_session():
    workflow = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())
    assert workflow["jobs"]["matrix"]["strategy"]["matrix"]["python"] == [python for python, _ in VERSIONS]
