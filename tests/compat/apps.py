from importlib import import_module

from django.apps import AppConfig


class HostConfig(AppConfig):
    name = "tests.compat"

    def ready(self) -> None:
        import_module("tests.compat.host")
