"""An end-to-end demo that runs from a checkout without external services."""
