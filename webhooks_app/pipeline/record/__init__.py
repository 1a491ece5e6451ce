"""Store the results of requests, and apply them to the deliveries and their endpoints.

`write` is the entry point.
"""
