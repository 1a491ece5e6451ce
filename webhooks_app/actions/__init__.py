"""The operations that users can request, shared by the API, the admin, the portal and the commands.

An action takes an actor, checks its scope and permissions, validates the input, and writes an audit entry for
a change. Interfaces only translate requests and results, so a rule that all of them need belongs here.
"""
