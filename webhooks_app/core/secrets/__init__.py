"""Stored secrets and credentials: their encryption, their syntax and their masking.

Signing secrets are used in `signing`.
"""
