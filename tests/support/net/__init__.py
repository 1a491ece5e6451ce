"""Receivers, relays and name servers on loopback."""
