"""The commands behind the `make` targets. The test servers are in `servers`."""
