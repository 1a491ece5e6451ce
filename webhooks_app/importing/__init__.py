"""Import endpoints from Svix, django-webhook and files."""
