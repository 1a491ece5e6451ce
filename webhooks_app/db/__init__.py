"""Transactions, locks, connections and bounded scans, for the layers above the models.

This package handles the differences between databases, drivers and poolers. A query about one feature belongs
with that feature. `tenancy` looks up a tenant's settings, which every higher layer needs.
"""
