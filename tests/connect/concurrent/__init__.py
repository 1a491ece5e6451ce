"""Concurrent transactions on connected models, on PostgreSQL at READ COMMITTED.

`test_schedules.py` steps through known races, and `test_random.py` looks for others. To run many random
transactions, and to compare them with a release, see `python -m tests.connect.concurrent --help`.
"""
