"""A project keeps working at each step of "Remove the app"."""

import os
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from tests.support.manual import find_example
from tests.support.timeouts import TIMEOUT_SECONDS

SETTINGS = """
SECRET_KEY = "a secret key for the tests only, with more than fifty characters"
DEBUG = True
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "shop_urls"
STATIC_URL = "/static/"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite3"}}
NAMES = ("admin", "auth", "contenttypes", "sessions", "messages")
INSTALLED_APPS = [f"django.contrib.{name}" for name in NAMES]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": PROCESSORS},
    }
]
"""
APP_SETTINGS = """
INSTALLED_APPS += ["webhooks_app"]
WEBHOOKS = {"QUEUE": "poll"}
"""
URLS = """
from django.contrib import admin
from django.urls import include, path

urlpatterns = [path("admin/", admin.site.urls)]
"""
APP_CALLS = """
from django.contrib.auth.signals import user_logged_out
from webhooks_app import revoke_portal_links

urlpatterns += [path("portal/", include("webhooks_app.portal.urls"))]
user_logged_out.connect(lambda **_: revoke_portal_links(user="1"), weak=False)
"""
VISIT = """
from django.contrib.auth.models import User
from django.test import Client

client = Client()
client.force_login(User.objects.create_superuser("jo"))
assert client.get("/admin/").status_code == client.post("/admin/logout/").status_code == 200
User.objects.all().delete()
"""


@pytest.mark.slow
def test_users_can_log_in_and_out_at_each_step(tmp_path):
    def deploy(settings, urls):
        (tmp_path / "shop_settings.py").write_text(settings)
        (tmp_path / "shop_urls.py").write_text(urls)

    def manage(*arguments, **variables):
        variables |= {"DJANGO_SETTINGS_MODULE": "shop_settings", "PYTHONDONTWRITEBYTECODE": "1"}
        command = [sys.executable, "-m", "django", *arguments]
        subprocess.run(command, cwd=tmp_path, env=os.environ | variables, check=True, timeout=TIMEOUT_SECONDS)

    deploy(SETTINGS + APP_SETTINGS, URLS + APP_CALLS)
    manage("migrate")
    manage("shell", "-c", VISIT)

    deploy(SETTINGS + APP_SETTINGS, URLS)
    variable, _python, _script, *arguments = shlex.split(find_example("howto/upgrade.md", "zero").source)
    manage(*arguments, **dict([variable.split("=")]))
    manage("shell", "-c", VISIT)

    deploy(SETTINGS, URLS)
    manage("remove_stale_contenttypes", "--include-stale-apps", "--no-input")
    manage("shell", "-c", VISIT)
    with closing(sqlite3.connect(tmp_path / "shop.sqlite3")) as database:
        assert "webhooks" not in "\n".join(database.iterdump())
