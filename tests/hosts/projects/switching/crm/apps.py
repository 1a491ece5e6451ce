import os

from django.apps import AppConfig, apps
from django.conf import settings


class CrmConfig(AppConfig):
    name = "crm"

    def ready(self):
        if apps.is_installed("webhooks_app"):
            from webhooks_app import connect_django_webhook_models

            connect_django_webhook_models(settings.DJANGO_WEBHOOK["MODELS"], fork="FORK" in os.environ)
