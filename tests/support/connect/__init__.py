"""Models to connect, and their events."""
