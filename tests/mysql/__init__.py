"""Tests of an outbox in a MySQL or MariaDB database."""
