"""Writes for which Django sends no signals."""
