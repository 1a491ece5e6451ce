"""The part `postgresql` of the release check never passes on another server than it names."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from scripts import postgresql
from scripts.servers.processes import ServerError
from scripts.suites import ROOT


def write_server(folder: Path, version: str) -> Path:
    folder.mkdir()
    program = folder / "postgres"
    program.write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {version}'\n")
    program.chmod(0o755)
    return folder


def test_server_on_the_path_is_chosen_by_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folders = [write_server(tmp_path / version, version) for version in ("15.2", "14.9")]
    monkeypatch.setenv("PATH", ":".join(map(str, folders)))
    monkeypatch.setattr(postgresql, "DEBIAN_FOLDER", tmp_path / "absent")
    assert postgresql.find_server(14, tmp_path) == folders[1]
    with pytest.raises(ServerError, match="postgresql-18, or micromamba"):
        postgresql.find_server(18, tmp_path)


@pytest.mark.parametrize("description", ["15|en_US.UTF-8", "18|C"])
def test_other_version_or_locale_is_rejected(description: str) -> None:
    with pytest.raises(ServerError, match="the server is PostgreSQL"):
        postgresql.verify_server(Mock(sql=lambda _: description), 18, "en_US.UTF-8")


def test_missing_locale_fails_the_part(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(postgresql, "has_locale", lambda _: False)
    monkeypatch.setattr(postgresql, "succeeds", lambda *_: False)
    monkeypatch.setattr(postgresql.packages, "install", lambda _: False)
    assert postgresql.main([]) == 1
    assert "run: sudo localedef -i en_US -f UTF-8 en_US.UTF-8" in capsys.readouterr().out


def test_workflow_and_manual_name_the_tested_versions() -> None:
    (oldest, _), (newest, _) = postgresql.SERVERS
    assert f"postgresql-{oldest} postgresql-{newest}" in (ROOT / ".github/workflows/ci.yml").read_text()
    page = (ROOT / "docs/reference/supported-systems.md").read_text()
    assert f"PostgreSQL {oldest} or later" in page
    assert f"also run on PostgreSQL {newest}." in page
