"""A program that uses only the public interface, and that runs on every release.

Each step is a function that takes a `Project` and returns what a user would observe. `steps_0_1` has the
steps that every release can run, and the other modules have the steps for later features.
"""
