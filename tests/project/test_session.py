"""Run the commands in the API walkthrough and compare their output with the documented responses."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest

from scripts.servers.processes import free_port
from tests.support.sources import ROOT

from .environment import OURS

pytestmark = pytest.mark.e2e

PAGE = ROOT / "project" / "README.md"
BLOCK = re.compile(r"^```(sh|json)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
MARK = "=== end of block ==="
# The page takes about 15 s.
SECONDS = 240


def steps() -> list[tuple[str, list[Any]]]:
    """Return each shell block of the walkthrough with its documented responses."""
    found: list[tuple[str, list[Any]]] = []
    section = PAGE.read_text("utf-8").split("## Use the REST API")[1].partition("\n## ")[0]
    for kind, text in BLOCK.findall(section):
        if kind == "sh":
            found.append((text, []))
        else:
            found[-1][1].extend(values(complete(text)))
    return found


def complete(shortened: str) -> str:
    """Convert abbreviated JSON to valid JSON by turning each … into a field or a value."""
    text = re.sub(r"…(?=\s*\})", '"…": 0', shortened)
    return re.sub(r"…(?=\s*\])", '"…"', text)


def values(text: str) -> list[Any]:
    """Return the JSON values in the text, skipping anything else."""
    decoder, found, offset = json.JSONDecoder(), [], 0
    while match := re.compile(r"[\[{]").search(text, offset):
        value, offset = decoder.raw_decode(text, match.start())
        found.append(value)
    return found


def fits(shown: Any, real: Any) -> bool:
    """Return whether a response matches the documented one, where … matches any text or extra fields."""
    if isinstance(shown, dict):
        is_whole = "…" not in shown
        expected = {name: value for name, value in shown.items() if name != "…"}
        return (
            isinstance(real, dict)
            and (expected.keys() == real.keys() if is_whole else expected.keys() <= real.keys())
            and all(fits(value, real[name]) for name, value in expected.items())
        )
    if isinstance(shown, list):
        return isinstance(real, list) and len(shown) == len(real) and all(map(fits, shown, real, strict=True))
    if isinstance(shown, str) and "…" in shown:
        return isinstance(real, str) and fnmatchcase(real, shown.replace("…", "?*"))
    return type(shown) is type(real) and bool(shown == real)


@pytest.fixture
def environment(tmp_path: Path) -> dict[str, str]:
    """The shell's environment, without inherited project settings and with its own temporary directory."""
    others = (*OURS, "DJANGO_SETTINGS_MODULE")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(others)}
    return {**kept, "TMPDIR": str(tmp_path), "PYTHONUNBUFFERED": "1"}


@contextlib.contextmanager
def shell(environment: dict[str, str]) -> Iterator[subprocess.Popen[str]]:
    """Start a shell, and kill it and its children on exit."""
    with subprocess.Popen(
        ["bash", "-u"],
        cwd=ROOT,
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def test_commands_return_the_documented_responses(environment: dict[str, str]) -> None:
    for program in ("bash", "curl"):
        if shutil.which(program) is None:
            pytest.skip(f"not run: the session of the documentation (package {program})")
    script = f"\necho '{MARK}'\n".join([*(text for text, _ in steps()), ""])
    local = {".venv/bin/python": sys.executable, "8000": free_port(), "9000": free_port()}
    assert all(text in script for text in local)
    # One pass, because a port such as 29000 contains another text to replace.
    script = re.sub("|".join(map(re.escape, local)), lambda match: str(local[match[0]]), script)
    with shell(environment) as process:
        out, errors = process.communicate(script, timeout=SECONDS)
    parts = out.split(MARK)
    assert len(parts) == len(steps()) + 1, errors
    for (text, shown), part in zip(steps(), parts, strict=False):
        real = values(part)
        assert len(shown) == len(real), text + part + errors
        for each, response in zip(shown, real, strict=True):
            assert fits(each, response), f"{text}\nthe page says {each}\nthe answer was {response}\n{errors}"
    assert process.returncode == 0, errors
    assert not list(Path(environment["TMPDIR"]).iterdir())


@pytest.mark.parametrize(
    ("shown", "real", "expected"),
    [
        ('{"a": 1}', {"a": 1}, True),
        ('{"a": 1}', {"a": 1, "b": 2}, False),
        ('{"a": 1, …}', {"a": 1, "b": 2}, True),
        ('{"a": 1, …}', {"b": 2}, False),
        ("[{…}, {…}]", [{"a": 1}, {}], True),
        ("[{…}]", [{}, {}], False),
        ('{"a": "whk_…"}', {"a": "whk_1"}, True),
        ('{"a": "…"}', {"a": None}, False),
        ('{"a": 1}', {"a": True}, False),
    ],
)
def test_abbreviated_response_matching(shown: str, real: Any, expected: bool) -> None:
    assert fits(values(complete(shown))[0], real) is expected
