"""Receivers with a response time and a number of workers, for the concurrency limit."""
