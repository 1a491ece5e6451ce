"""Tests of the documented behavior, through every interface that offers it."""
