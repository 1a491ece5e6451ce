"""A Django app with the models that tests need."""
