"""Check what one party proves to another: a request's signature, a receipt or a delivery's history.

`signing` creates the signatures.
"""
