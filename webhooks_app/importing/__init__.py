"""Import endpoints from Svix, django-webhook and files.

Each source produces the records in `records`, from which `importer` creates the endpoints.
"""
