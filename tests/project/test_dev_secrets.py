"""Generated development secrets."""

import base64
import threading
from pathlib import Path

from project.dev_secrets import get_or_create_secret
from tests.support.timeouts import TIMEOUT_SECONDS


def test_secret_is_created_once_with_private_permissions(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "key"
    first = get_or_create_secret(path)
    assert len(base64.b64decode(first)) == 32
    assert get_or_create_secret(path) == first
    assert path.stat().st_mode & 0o777 == 0o600
    assert [each.name for each in path.parent.iterdir()] == ["key"]


def test_two_files_hold_two_secrets(tmp_path: Path) -> None:
    assert get_or_create_secret(tmp_path / "a") != get_or_create_secret(tmp_path / "b")


def test_concurrent_callers_get_the_same_secret(tmp_path: Path) -> None:
    start, found = threading.Barrier(8), set()

    def make() -> None:
        start.wait(TIMEOUT_SECONDS)
        found.add(get_or_create_secret(tmp_path / "key"))

    threads = [threading.Thread(target=make, daemon=True) for _ in range(8)]
    for each in threads:
        each.start()
    for each in threads:
        each.join(TIMEOUT_SECONDS)
    assert found == {get_or_create_secret(tmp_path / "key")}
