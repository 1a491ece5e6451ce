"""Tests of the example project and the demo."""
