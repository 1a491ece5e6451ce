"""A Django app that has the models of one package at a time.

Each package's module defines `CASES`. It can also define these names:

- `urlpatterns`
- `ready()` runs after the models are loaded.
- `finish_tables()` runs after the tables are created.
- `check_current_code()` runs last and never on a release. It asserts what a case cannot express.
"""
