"""An example shop app that emits order events."""
