"""The release check runs a commit in its own worktree, and repeats only the parts that a change affects."""

import re
import subprocess
import sys
import tempfile

import pytest

from scripts import release_check
from scripts.affected_parts import ALL_PARTS, list_affected_parts
from tests.support.sources import ROOT

MAKEFILE = f"setup:\n\t@mkdir -p .venv/bin && ln -s {sys.executable} .venv/bin/python\n"
# A part fails if the commit has a file with its name.
PART = "import os, sys; assert os.environ['CI'] == 'true'; sys.exit(os.path.exists(sys.argv[1]))"


@pytest.fixture
def commit(tmp_path, monkeypatch):
    """Return a function that commits files to a repository with three parts."""
    root = tmp_path / "repository"
    root.mkdir()
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(release_check, "ROOT", root)
    monkeypatch.setattr(release_check, "COMMANDS", {name: ("part", name) for name in ALL_PARTS[:3]})
    subprocess.run(["git", "init", "--quiet"], cwd=root, check=True)

    def commit(files):
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        release_check.git("add", ".")
        identity = (
            "-c",
            "user.name=Tests",
            "-c",
            "user.email=tests@example.com",
            "-c",
            "commit.gpgsign=false",
        )
        release_check.git(*identity, "commit", "--quiet", "--message", "Change")

    commit({"Makefile": MAKEFILE, "part.py": PART})
    return commit


def check(capfd, *arguments):
    code = release_check.main(arguments)
    return code, re.findall(r"(?m)^(\w+): (ok|FAILED), \d+ s$", capfd.readouterr().out)


def test_only_affected_parts_are_repeated(commit, capfd):
    (release_check.ROOT / "everyday").write_text("An uncommitted file is not checked.")
    assert check(capfd) == (0, [("everyday", "ok"), ("pipeline", "ok"), ("workers", "ok")])
    (release_check.ROOT / "everyday").unlink()
    assert check(capfd) == (0, [])
    commit({"webhooks_app/worker/loop.py": ""})
    assert release_check.main(["--list"]) == 0
    assert capfd.readouterr().out == "everyday workers\n"
    assert check(capfd) == (0, [("everyday", "ok"), ("workers", "ok")])
    assert len(release_check.git("worktree", "list").splitlines()) == 1


def test_failed_part_does_not_stop_the_others_and_stays_due(commit, capfd):
    commit({"pipeline": ""})
    release_check.git("update-ref", "refs/release-check/pipeline", "HEAD")
    assert check(capfd, "pipeline", "workers") == (1, [("pipeline", "FAILED"), ("workers", "ok")])
    assert release_check.list_due_parts("HEAD") == ["everyday", "pipeline"]


def test_unknown_part_is_rejected_before_any_runs(capfd):
    assert release_check.main(["everyday", "choas"]) == 2
    output = capfd.readouterr()
    assert output.out == ""
    assert output.err.startswith("Unknown part 'choas'. The parts are: everyday ")


@pytest.mark.parametrize(
    ("path", "parts"),
    [
        ("webhooks_app/connect/turns.py", "projects grids"),
        ("webhooks_app/db/tenancy.py", "interfaces upgrades pipeline projects sqlite postgresql network"),
        ("webhooks_app/events.py", "interfaces upgrades"),
        ("docs/howto/pull.md", "interfaces projects"),
        ("tests/actions/test_prune.py", "interfaces sqlite postgresql"),
        ("tests/actions/test_deleted.py", "interfaces sqlite"),
        ("tests/network/transactions.py", "network"),
        ("tests/chaos/test_deleted.py", "chaos"),
        ("tests/support/waiting.py", " ".join(ALL_PARTS)),
        ("constraints.txt", " ".join(ALL_PARTS)),
    ],
)
def test_affected_parts(path, parts):
    assert list_affected_parts([path]) == {"everyday", *parts.split()}


def test_every_package_has_its_own_parts():
    for path in ROOT.glob("webhooks_app/*/__init__.py"):
        assert {"everyday"} < list_affected_parts([path.relative_to(ROOT).as_posix()]) < set(ALL_PARTS), path
