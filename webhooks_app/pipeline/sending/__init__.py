"""Send claimed deliveries, outside any transaction, and keep their results until they are recorded.

`destinations` makes the requests.
"""
