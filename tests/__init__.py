"""The test suite. Its folders mirror the app's packages, beside the suites that cross them.

CONTRIBUTING.md describes the suites and the commands that run them.
"""
