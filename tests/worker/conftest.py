"""Fixtures for the tests of the worker."""

from tests.support.pipeline.fixtures import clock, configure, receiver, until, wait, wakes, worker

__all__ = ["clock", "configure", "receiver", "until", "wait", "wakes", "worker"]
