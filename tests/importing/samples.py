"""Import the sample files, and check the result."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import Ran, run
from webhooks_app import endpoints

CSV, JSON = (Path(__file__).with_name(f"endpoints.{kind}").read_text("utf-8") for kind in ("csv", "json"))
SECRETS = ("shared-secret", "query-secret", "MfKQ9r8G")


@pytest.fixture
def load(tmp_path: Path) -> Any:
    def run_import(content: str | bytes, *arguments: str, source: str = "csv") -> Ran:
        path = tmp_path / "endpoints"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        result = run("webhooks_import", source, str(path), *arguments, verbosity=2)
        assert not [secret for secret in SECRETS if secret in repr(result)]
        return result

    return run_import


def assert_sample_was_imported() -> None:
    assert [
        (row.external_id, row.tenant_id, row.events, row.state.enabled, row.description, row.metadata)
        for row in endpoints.list()
    ] == [
        ("1", "acme", ["order.paid", "order.shipped"], True, "Café, München", {"team": "billing"}),
        ("2", "0042", ["*"], False, "", None),
    ]
    assert [row.secrets.get().scheme for row in endpoints.list()] == ["sha256", "v1"]
