"""Schemathesis generates requests from the OpenAPI document and validates the responses."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from django.core.servers.basehttp import WSGIRequestHandler

from tests.api import schemathesis_hooks
from tests.support.api import rows
from tests.support.api.every import ids_of
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.api.schema import document

# A tenant's key can never access these.
PLATFORM = "Subscriptions"
# A request that matches the schema can still fail, for example on an unresolvable host or unknown cursor.
EXCLUDED_CHECK = "positive_data_acceptance"
# A request with an invalid body can be rejected for its precondition first.
CONFIG = """
[phases.coverage]
unexpected-methods = ["PUT", "TRACE"]
[checks.negative_data_rejection]
expected-statuses = [400, 401, 403, 404, 405, 406, 409, 412, 415, 422, 428, 429]
"""
ROOT = Path(__file__).parents[2]
ROWS = 16  # Rows of each type, used round-robin.
# The maximum share of responses that reject a request early.
EARLY, SHARE = ("404", "409", "412", "429"), 0.15
SEED = os.environ.get("SCHEMATHESIS_SEED", "1")


@pytest.fixture(autouse=True)
def tcp_nodelay(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable Nagle's algorithm, which delays each response by 40 ms."""
    monkeypatch.setattr(WSGIRequestHandler, "disable_nagle_algorithm", True)


def ids() -> dict[str, list[str]]:
    """Return the IDs of new rows by resource type. The `spare` endpoints have no deliveries."""
    found: dict[str, list[str]] = {"spare": [rows.endpoint("a").public_id for _ in range(ROWS)]}
    found["pull"] = [rows.endpoint("a", url=None, pull=True).public_id]
    for _ in range(ROWS):
        for noun, id in ids_of(rows.endpoint("a")).items():
            found.setdefault(noun, []).append(id)
    return found


@pytest.mark.long
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("phases", "examples"),
    [
        ("examples,fuzzing", "4"),
        pytest.param("examples,fuzzing", "30", marks=pytest.mark.chaos),
        # Test the schema's boundary values.
        pytest.param("examples,coverage", "1", marks=pytest.mark.chaos),
    ],
)
def test_generated_requests_get_documented_responses(
    live_server: Any, settings: Any, tmp_path: Path, loopback_only: list[str], phases: str, examples: str
) -> None:
    (tmp_path / "schemathesis.toml").write_text(CONFIG)
    hosts = {"*.test": ["127.0.0.1"], "*.example.com": ["127.0.0.1"]}
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "STATIC_HOSTS": hosts,
        "MAX_ENDPOINTS": 100_000,
        "PULL_ENDPOINTS": True,
    }
    key = create_api_key(rows.OPERATOR, scope="tenant", scope_id="a", permissions=PERMISSIONS).key
    (tmp_path / schemathesis_hooks.IDS).write_text(json.dumps(ids()))
    program = Path(sys.executable).with_name("schemathesis")
    done = subprocess.run(
        [
            str(program),
            "run",
            f"{live_server.url}/webhooks/v1/openapi.json",
            *("--header", f"Authorization: Bearer {key}"),
            *("--exclude-tag", PLATFORM, "--request-timeout", str(TIMEOUT_SECONDS)),
            *("--exclude-checks", EXCLUDED_CHECK, "--phases", phases, "--max-examples", examples),
            *("--seed", SEED, "--warnings", "off", "--no-color", "--continue-on-failure"),
        ],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(ROOT), "SCHEMATHESIS_HOOKS": schemathesis_hooks.__name__},
        capture_output=True,
        text=True,
        timeout=10 * TIMEOUT_SECONDS,
        check=False,
    )
    # The test network guard blocked the DNS lookups for generated hostnames.
    loopback_only.clear()
    assert done.returncode == 0, done.stdout[-20_000:]
    operations = [each for methods in document()["paths"].values() for each in methods.values()]
    assert f"Tested: {sum(PLATFORM not in each['tags'] for each in operations)}\n" in done.stdout
    responses = json.loads((tmp_path / schemathesis_hooks.ANSWERS).read_text())
    assert sum(responses.get(status, 0) for status in EARLY) < SHARE * sum(responses.values()), responses
