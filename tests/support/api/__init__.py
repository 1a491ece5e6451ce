"""A client of the REST API, and rows for it to read."""
