"""Analyze the JSON Schemas of event types: references, fields, examples and breaking changes.

The registry of types, which validates events, is `webhooks_app.event_types`.
"""
