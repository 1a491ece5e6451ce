"""Read, filter and copy stored events, for any step or action that needs their data."""
