"""When a delivery is attempted, and what an attempt's result means for the delivery and its endpoint.

`policies` holds the numbers, and `decide` combines the other rules into one decision for each attempt.
"""
