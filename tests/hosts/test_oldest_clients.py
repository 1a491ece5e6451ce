"""Destinations and topic sources work with the lowest allowed version of each client library."""

import os
import sys
from pathlib import Path

import pytest

from .host import ROOT, lowest_versions, run, uv

pytestmark = [pytest.mark.hosts, pytest.mark.once, pytest.mark.long]

CLIENTS = ("amqp", "botocore", "kafka-python", "nats-py", "pyjwt", "redis")
TESTS = [
    *(f"tests/destinations/test_{name}.py" for name in ("kafka", "nats", "rabbitmq", "redis_streams", "s3")),
    "tests/destinations/test_aws.py",
    "tests/destinations/test_pubsub.py",
    "tests/compat/test_private_members.py",
    "tests/destinations/test_nats_connections.py",
    "tests/destinations/test_clusters.py::TestRedis",
    *(f"tests/topics/test_{name}.py" for name in ("kafka", "nats", "rabbitmq", "redis_streams")),
]
# These tests spend most of their time waiting for a timeout or a server, and run with the pinned clients.
SLOW = (
    "Tansu",
    "times_out",
    "after_a_crash",
    "takes_over",
    "takeover",
    "outage",
    "busy_database",
    "round_robin",
    "standalone_worker",
    "replica_replaces",
    "failed_node",
    "reauthenticates",
    "reused_message_id",
    "work_queue",
    "((SNS or EventBridge or Kinesis) and not a_batch_arrives)",
)
EXPECTED_VARIABLE = "TEST_CLIENT_DIRECTORY"


def test_lowest_clients(tmp_path: Path):
    pins = [pin for pin in lowest_versions() if pin.partition("==")[0] in CLIENTS]
    assert len(pins) == len(CLIENTS)
    uv("pip", "install", "--python", sys.executable, "--no-deps", "--target", tmp_path, *pins, cwd=tmp_path)
    # This run needs its own databases, and the servers that it starts must not import the old clients.
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PYTEST_", "WEBHOOKS_TEST_"))
    }
    environment |= {"TEST_DATABASE_URL": "", EXPECTED_VARIABLE: str(tmp_path)}
    options = [
        "-q",
        "--no-migrations",
        "-p",
        "no:randomly",
        "-p",
        "no:cacheprovider",
        "-o",
        f"pythonpath={tmp_path}",
    ]
    selection = [
        "-k",
        f"not ({' or '.join(SLOW)})",
        f"{__file__}::test_clients_are_imported_from_the_overlay",
    ]
    run(sys.executable, "-m", "pytest", *options, *selection, *TESTS, cwd=ROOT, env=environment)


if EXPECTED_VARIABLE in os.environ:

    @pytest.mark.parametrize("module", ["amqp", "botocore", "jwt", "kafka", "nats", "redis"])
    def test_clients_are_imported_from_the_overlay(module: str):
        assert __import__(module).__file__.startswith(os.environ[EXPECTED_VARIABLE])
