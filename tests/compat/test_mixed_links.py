"""Portal links while web processes of the previous release run beside new ones."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.databases import made

from .releases import ROOT, run_module

pytestmark = [pytest.mark.slow, pytest.mark.once]

CREATORS = ["key", "staff", "python", "personal"]


@pytest.fixture
def run(postgres_url: str) -> Iterator[Callable[..., Any]]:
    """Create links with the code in a directory, or use the given ones and end their creators' access."""
    with made(postgres_url) as url:
        run_module("django", "migrate", database_url=url)

        def run_script(source: Path, *links: object) -> Any:
            arguments = "tests.compat.stalls_and_links", *map(json.dumps, links)
            return json.loads(run_module(*arguments, source=source, database_url=url))

        yield run_script


def test_previous_release_uses_and_ends_new_links(run: Callable[..., Any], previous_release: Path):
    links = run(ROOT)
    assert run(previous_release, links) == {"opened": CREATORS, "sessions": CREATORS, "remaining": ["python"]}
    assert run(ROOT, links)["sessions"] == ["python"]
