"""Count attempts and deliveries in the transactions that change them.

`ops` reads the counts.
"""
