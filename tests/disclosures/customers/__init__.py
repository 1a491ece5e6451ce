"""The tenant models of django-tenants."""
