"""Tests with real worker processes, brokers and databases, and with single injected faults."""
