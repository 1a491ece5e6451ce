"""The contents of an event: its envelope, its data, its type's name and its payload version.

`formats` turns an event into a request body.
"""
