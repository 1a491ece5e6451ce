"""Presentation code shared by the admin, the portal and the API documentation."""
