"""Tests of the repository itself, such as its scripts, its wheel and its container image."""
