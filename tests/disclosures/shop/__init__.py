"""The host project's app."""
