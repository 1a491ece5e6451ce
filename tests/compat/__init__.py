"""Tests that the previous release's interface and the stored data of every release still work."""
