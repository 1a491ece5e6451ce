"""Real workers and servers on separate test hosts, with round trips, packet loss and power failures."""
