"""Tests of the built wheel in four Django projects, each with its own environment, web server and worker.

A project is `projects/common` overlaid with one of the other directories in `projects`.
"""
