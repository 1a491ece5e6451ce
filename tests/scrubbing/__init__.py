"""Tests that secrets and payloads stay out of error reports."""
