"""Fixtures for the tests of the pipeline."""

from tests.support.pipeline.fixtures import clock, receiver, until, wait, wakes, worker

__all__ = ["clock", "receiver", "until", "wait", "wakes", "worker"]
