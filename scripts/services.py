"""Servers for tests and benchmarks. Each server is private to the process that starts it.

    with Postgres(durable=False) as postgres, Redis() as redis:
        postgres.url, redis.url
        redis.freeze(); redis.thaw(); redis.kill(); redis.start()

Run `python -m scripts.services` to see which servers are installed. Add package names to install them first.
"""

import shutil
import sys
from collections.abc import Sequence

from scripts import packages
from scripts.servers import mariadb, nats, pgbouncer, postgres, rabbitmq, redis
from scripts.servers.kafka import Kafka, Tansu
from scripts.servers.mariadb import MariaDB
from scripts.servers.mysql import MySQL
from scripts.servers.nats import Nats
from scripts.servers.pgbouncer import PgBouncer
from scripts.servers.postgres import Postgres
from scripts.servers.processes import Server, ServerError, find_daemon
from scripts.servers.rabbitmq import RabbitMQ
from scripts.servers.redis import Redis

__all__ = [
    "PACKAGES",
    "Kafka",
    "MariaDB",
    "MySQL",
    "Nats",
    "PgBouncer",
    "Postgres",
    "RabbitMQ",
    "Redis",
    "Server",
    "ServerError",
    "Tansu",
    "install_missing",
    "missing",
]

# The Debian package of each server.
PACKAGES = {
    "postgresql": "PostgreSQL",
    "redis-server": "Redis",
    "rabbitmq-server": "RabbitMQ",
    "nats-server": "NATS",
    "pgbouncer": "PgBouncer",
    "mariadb-server-core": "MariaDB",
    "prometheus": "Prometheus",  # The tests run only its promtool.
    "nginx": "nginx",
    "apache2-bin": "Apache",
    "haproxy": "HAProxy",
    "squid": "Squid",
    "iproute2": "iproute2",  # It configures the hosts of `tests/network`.
}


def missing() -> list[str]:
    """Return the Debian packages of the servers that are not installed."""
    programs = {
        "postgresql": postgres.find_bin(),
        "redis-server": redis.find_program(),
        "rabbitmq-server": rabbitmq.find_program(),
        "nats-server": nats.find_program(),
        "pgbouncer": pgbouncer.find_program(),
        "mariadb-server-core": mariadb.find_program(),
        "prometheus": shutil.which("promtool"),
        "nginx": find_daemon("nginx"),
        "apache2-bin": find_daemon("apache2"),
        "haproxy": find_daemon("haproxy"),
        "squid": find_daemon("squid"),
        "iproute2": find_daemon("ip"),
    }
    return [package for package, program in programs.items() if program is None]


def install_missing(required: Sequence[str]) -> list[str]:
    """Install the missing servers in `required`, and return the packages that are still missing."""
    missing_packages = [package for package in missing() if package in required]
    if missing_packages:
        packages.install(missing_packages)
    return [package for package in missing() if package in required]


if __name__ == "__main__":
    install_missing(sys.argv[1:])
    missing_packages = missing()
    for package, title in PACKAGES.items():
        print(f"{title:12} {'missing: apt-get install ' + package if package in missing_packages else 'ok'}")
