"""Read the metrics, and evaluate the bundled Prometheus rules."""
