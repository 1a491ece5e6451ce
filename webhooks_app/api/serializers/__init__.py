"""The shapes of the API's requests and responses, which also define the OpenAPI document.

A serializer checks types. Rules about values belong in `actions`, so that every interface applies them.
"""
