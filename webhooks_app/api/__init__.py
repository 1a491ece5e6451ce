"""The REST API, which calls an endpoint a webhook.

The modules at this level apply to every operation: authentication, errors, idempotency, pagination and the
OpenAPI document. Rules that the admin or the portal also needs belong in `actions`.
"""
