"""A grid of receivers, traffic and endpoints, which is judged by the receivers' logs."""
