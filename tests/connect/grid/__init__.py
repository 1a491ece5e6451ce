"""A grid of the ways in which a connected row can hold a related object, for `tests/connect/test_grid.py`.

The cells run in a separate project on SQLite, so that they can also run on a release's code. After you change
a cell, record the release again with `python -m tests.connect.grid.records`, which needs the git history.
"""
