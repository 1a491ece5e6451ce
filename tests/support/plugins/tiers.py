"""Divide the tests between `make test` and `make test-rest`.

`make test` runs a test unless it is slow or needs more than PostgreSQL and Redis. Such a test gets the `rest`
marker here. The two targets select `not rest` and `rest`, so every test belongs to exactly one of them,
except for those of `make browser` and `make chaos`.
"""

import pytest

from scripts.test import SERVERS

REST_MARKERS = {"hosts", "long", "wheel", "e2e"}
# The beginnings of paths. These tests, like those with one of the markers, also keep the real clock.
REST_PATHS = (
    # Brokers and other services.
    "tests/destinations/apache_kafka/",
    "tests/destinations/credentials/test_roles.py",
    "tests/destinations/service_errors/test_kafka.py",
    "tests/destinations/service_errors/test_nats.py",
    "tests/destinations/test_aws.py",
    "tests/destinations/test_kafka",
    "tests/destinations/test_nats",
    "tests/destinations/test_pubsub_emulator.py",
    "tests/destinations/test_rabbitmq.py",
    "tests/destinations/test_redis_streams.py",
    "tests/destinations/test_s3.py",
    "tests/mysql/",
    "tests/real_servers/",
    "tests/topics/",
    # Upgrades.
    "tests/compat/test_behavior.py",
    "tests/compat/test_topic_positions.py",
    "tests/compat/test_upgrade.py",
    "tests/migrations/",
    # Other languages and separate processes.
    "tests/e2e/",
    "tests/portal/test_verification_samples.py",
    "tests/structure/test_image.py",
)


def pytest_configure(config):
    """Register the marker."""
    config.addinivalue_line("markers", "rest: slow, or needs more than PostgreSQL and Redis; see tiers.py")


def pytest_itemcollected(item):
    """Mark a test before pytest applies `-m`."""
    if item.get_closest_marker("slow") or waits_in_real_time(item):
        item.add_marker(pytest.mark.rest)


def waits_in_real_time(item):
    """Return whether a test waits for a timeout, or for other servers or processes."""
    return item.nodeid.startswith(REST_PATHS) or any(map(_is_rest_marker, item.iter_markers()))


def _is_rest_marker(marker):
    return marker.name in REST_MARKERS or (marker.name == "requires" and marker.args[0] not in SERVERS)
