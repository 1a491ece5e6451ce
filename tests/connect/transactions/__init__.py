"""A grid of what a project's own code does during a write, for `test_grid.py`.

The cells run in a separate project, so that they can also run without the app, and on a release's code.
"""
