"""Requests as inbound providers send them."""
