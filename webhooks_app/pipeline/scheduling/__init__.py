"""When each endpoint is polled, and how many requests it can start.

An endpoint's state row holds this information, and its lock serializes the changes to the endpoint's
deliveries.
"""
