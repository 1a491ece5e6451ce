"""App configuration for the demo, which provides the `webhooks_demo` command."""

from django.apps import AppConfig


class DemoConfig(AppConfig):
    """The demo."""

    name = "project.demo"
    label = "webhooks_demo"
