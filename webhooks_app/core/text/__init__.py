"""Parse the text that people type or import, and prepare text for them to read."""
