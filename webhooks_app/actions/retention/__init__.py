"""Remove stored data: pruning when its retention period ends, and erasure on request.

Both work in short transactions, so that they do not block deliveries. `prune` and `erase` are the entry
points.
"""
