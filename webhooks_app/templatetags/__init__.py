"""Template tags and filters for the admin and the portal.

Projects use them in templates that they have copied, so their names stay. Most of their logic is in `pages`.
"""
