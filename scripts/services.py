"""Servers for tests and benchmarks. Each server is private to the process that starts it.

    with Postgres(durable=False) as postgres, Redis() as redis:
        postgres.url, redis.url
        redis.freeze(); redis.thaw(); redis.kill(); redis.start()

Run `python -m scripts.services` to see which servers are installed.
"""

import shutil
from collections.abc import Sequence

from scripts import (
    mariadb_server,
    nats_server,
    packages,
    pgbouncer_server,
    postgres_server,
    rabbitmq_server,
    redis_server,
)
from scripts.kafka_server import Kafka, Tansu
from scripts.mariadb_server import MariaDB
from scripts.mysql_server import MySQL
from scripts.nats_server import Nats
from scripts.pgbouncer_server import PgBouncer
from scripts.postgres_server import Postgres
from scripts.processes import Server, ServerError
from scripts.rabbitmq_server import RabbitMQ
from scripts.redis_server import Redis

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
}


def missing() -> list[str]:
    """Return the Debian packages of the servers that are not installed."""
    programs = {
        "postgresql": postgres_server.find_bin(),
        "redis-server": redis_server.find_program(),
        "rabbitmq-server": rabbitmq_server.find_program(),
        "nats-server": nats_server.find_program(),
        "pgbouncer": pgbouncer_server.find_program(),
        "mariadb-server-core": mariadb_server.find_program(),
        "prometheus": shutil.which("promtool"),
    }
    return [package for package, program in programs.items() if program is None]


def install_missing(required: Sequence[str]) -> list[str]:
    """Install the missing servers in `required`, and return the packages that are still missing."""
    missing_packages = [package for package in missing() if package in required]
    if missing_packages:
        packages.install(missing_packages)
    return [package for package in missing() if package in required]


if __name__ == "__main__":
    missing_packages = missing()
    for package, title in PACKAGES.items():
        print(f"{title:12} {'missing: apt-get install ' + package if package in missing_packages else 'ok'}")
