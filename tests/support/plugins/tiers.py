"""Add the markers `rest`, `quick` and `guard`, by which `scripts/suites.py` selects tests."""

from fnmatch import fnmatchcase

import pytest

from scripts.suites import EVERYDAY_SERVERS, GUARDS, LOSS_TESTS, QUICK_PATHS, WORKER_TEST

NAMED_TESTS = {WORKER_TEST, *LOSS_TESTS}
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
    "tests/topics/test_grid.py",
    "tests/topics/test_kafka.py",
    "tests/topics/test_nats.py",
    "tests/topics/test_rabbitmq.py",
    "tests/topics/test_redis_streams.py",
    # Upgrades.
    "tests/compat/test_upgrade.py",
    "tests/migrations/",
    # Other languages and separate processes.
    "tests/customers/",
    "tests/e2e/",
    "tests/structure/test_image.py",
)


def pytest_configure(config):
    """Register the markers."""
    config.addinivalue_line("markers", "rest: slow, or needs more than PostgreSQL and Redis; see tiers.py")
    config.addinivalue_line("markers", "quick: run by make test; see scripts/suites.py")
    config.addinivalue_line("markers", "guard: run by CI even if it is slow; see scripts/suites.py")


def pytest_itemcollected(item):
    """Mark a test before pytest applies `-m`."""
    is_rest = item.get_closest_marker("slow") or waits_in_real_time(item)
    if is_rest:
        item.add_marker(pytest.mark.rest)
    is_named = not NAMED_TESTS.isdisjoint((item.nodeid, item.nodeid.partition("[")[0]))
    if is_named or (item.nodeid.startswith(QUICK_PATHS) and not is_rest):
        item.add_marker(pytest.mark.quick)
    if any(fnmatchcase(item.nodeid, guard) for guard in GUARDS):
        item.add_marker(pytest.mark.guard)


def waits_in_real_time(item):
    """Return whether a test waits for a timeout, or for other servers or processes."""
    return item.nodeid.startswith(REST_PATHS) or any(map(_is_rest_marker, item.iter_markers()))


def _is_rest_marker(marker):
    needs_other_server = marker.name == "requires" and marker.args[0] not in EVERYDAY_SERVERS
    return needs_other_server or marker.name in REST_MARKERS
