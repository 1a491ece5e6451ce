"""A project that switches from django-webhook. SENDER selects the state before or after the switch."""

import os

import environ

SECRET_KEY = "a-key-for-tests-only"
DEBUG = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": environ.Env().db()}
SENDER = os.environ["SENDER"]
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "crm", *SENDER.split()]
CELERY_BROKER_URL = "memory://"
CELERY_TASK_ALWAYS_EAGER = SENDER == "django_webhook"
DJANGO_WEBHOOK = {"MODELS": ["crm.Contract"]}
if serializer := os.environ.get("SERIALIZER"):
    DJANGO_WEBHOOK["MODEL_SERIALIZERS"] = {"crm.Contract": serializer}
WEBHOOKS = {"MASTER_KEYS": [os.environ["MASTER_KEY"]], "DEV_RECEIVERS": True, "QUEUE": "inline"}
