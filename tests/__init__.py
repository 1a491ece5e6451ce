"""The test suite. Its folders mirror the app's packages, beside the suites that cross them.

README.md in this folder describes the suites and the commands that run them.
"""
