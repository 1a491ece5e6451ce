"""Tests that run the manual's examples, taken from the pages themselves."""
