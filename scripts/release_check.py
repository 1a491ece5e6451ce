"""Run the release check on the last commit: `python -m scripts.release_check [--list | PART ...]`.

Without arguments, it runs the parts that are due: those that have not passed yet, and those that a change has
affected since they passed. `--list` only names them. The ref `refs/release-check/PART` has the commit at
which a part last passed.

The parts run in a temporary worktree with its own environment, so work can continue in this one.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from scripts.affected_parts import list_affected_parts
from scripts.suites import PARTS, ROOT

# The arguments of `python -m` for each part.
COMMANDS = {
    **{name: ("scripts.test", f"--part={name}") for name in PARTS},
    "postgresql": ("scripts.postgresql",),
}
REFS = "refs/release-check"


def git(*arguments: str | Path) -> str:
    """Run git in the repository, and return its output."""
    return subprocess.run(["git", *arguments], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def list_due_parts(commit: str) -> list[str]:
    """Return the parts that are not known to pass at a commit."""
    passed = git("for-each-ref", "--format=%(refname:lstrip=2)", REFS).split()

    def is_affected(name: str) -> bool:
        changed = git("diff", "--name-only", "--no-renames", "-z", f"{REFS}/{name}", commit, "--")
        return name in list_affected_parts(filter(None, changed.split("\0")))

    return [name for name in COMMANDS if name not in passed or is_affected(name)]


def run_part(name: str, worktree: Path, commit: str) -> bool:
    """Run a part, record its result, and return whether it has passed."""
    # A missing server or browser is a failure instead of a skip.
    environment = {**os.environ, "CI": "true"}
    environment.pop("PYTHONPATH", None)
    command = [str(worktree / ".venv/bin/python"), "-m", *COMMANDS[name]]
    has_passed = subprocess.run(command, cwd=worktree, env=environment, check=False).returncode == 0
    git("update-ref", *((f"{REFS}/{name}", commit) if has_passed else ("-d", f"{REFS}/{name}")))
    return has_passed


def run_parts(names: Sequence[str], commit: str) -> bool:
    """Run the parts, even after one has failed, and return whether all have passed."""
    worktree = Path(tempfile.mkdtemp(prefix="webhooks-release-check-"))
    worktree.chmod(0o755)  # As root, the servers run as other users.
    git("worktree", "add", "--quiet", "--detach", worktree, commit)
    subprocess.run(["make", "--no-print-directory", "setup"], cwd=worktree, check=True)
    summary = []
    has_failed = False
    for name in names:
        print(f"=== {name} ===", flush=True)
        started = time.monotonic()
        has_passed = run_part(name, worktree, commit)
        has_failed |= not has_passed
        summary.append(f"{name}: {'ok' if has_passed else 'FAILED'}, {time.monotonic() - started:.0f} s")
    if has_failed:
        print(f"The results are in {worktree}. Delete it with: git worktree remove --force {worktree}")
    else:
        git("worktree", "remove", "--force", worktree)
    print(f"=== release check of {commit[:8]} ===", *summary, sep="\n", flush=True)
    return not has_failed


def main(arguments: Sequence[str]) -> int:
    """Run or list the parts, and return the exit code."""
    names = [name for name in arguments if name != "--list"]
    if unknown := [name for name in names if name not in COMMANDS]:
        print(f"Unknown part {unknown[0]!r}. The parts are: {' '.join(COMMANDS)}", file=sys.stderr)
        return 2
    commit = git("rev-parse", "HEAD").strip()
    if git("status", "--porcelain"):
        print("Your uncommitted changes are not checked.", file=sys.stderr)
    names = names or list_due_parts(commit)
    if not names:
        print("Every part has passed, and no later change affects it.")
    elif "--list" in arguments:
        print(*names)
    elif not run_parts(names, commit):
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
