"""Load the models of the selected package."""

from importlib import import_module

from django.conf import settings

module = import_module(f"{__package__}.{settings.PACKAGE}")
