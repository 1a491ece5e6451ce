"""A Django app that has the models of one package at a time.

Each package's module defines `CASES`. It can also define `ready()`, which runs after the models are loaded,
and `urlpatterns`.
"""
