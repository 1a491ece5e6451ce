"""Database migrations. A released migration is never deleted.

Django does not load the modules whose names start with an underscore, which hold shared operations.
"""
