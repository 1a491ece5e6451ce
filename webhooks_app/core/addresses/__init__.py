"""Which hosts and IP addresses the app may connect to.

These are only the rules. `net` resolves names and applies the rules to each connection.
"""
