"""Who is calling, what the caller may see and do, and the audit log of what it did.

The credentials that identify a caller, API keys and portal links, also belong here.
"""
