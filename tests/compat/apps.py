from importlib import import_module
from importlib.util import find_spec

from django.apps import AppConfig


class HostConfig(AppConfig):
    name = "tests.compat"

    def ready(self) -> None:
        if find_spec("webhooks_app.sources"):
            import_module("tests.compat.host")
