"""Tests that the interface, the behavior and the stored data of each release still work."""
