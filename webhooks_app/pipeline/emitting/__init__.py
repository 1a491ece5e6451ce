"""Write events to the outbox, in the caller's transaction.

This is the only part of the pipeline that runs in the project's requests, apart from `pull`.
"""
