"""The API's views, with one module for each resource.

A view parses the request, calls an action and serializes the result. `base` has the shared behavior.
"""
