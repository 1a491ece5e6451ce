"""Explain a failure to a person: what went wrong, who can fix it, and how.

`causes` is the entry point. The error codes themselves are in `states`.
"""
