"""Create, validate, update and delete endpoints.

`declarations` lists the fields. `register`, `update` and `lifecycle` are the main entry points, and most
other modules validate one group of fields.
"""
