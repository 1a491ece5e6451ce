"""Fixtures for the tests of transactions and connections."""

from tests.support.pipeline.fixtures import clock, configure, receiver, until, wait, wakes, worker

__all__ = ["clock", "configure", "receiver", "until", "wait", "wakes", "worker"]
