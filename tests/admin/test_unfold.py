"""The admin pages work with django-unfold, which replaces Django's templates and forms."""

import os
import subprocess
import sys

import pytest

SCRIPT = """
from tests import settings
settings.INSTALLED_APPS = ["unfold", *settings.INSTALLED_APPS]
settings.DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default"]}
import django
django.setup()
from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import Client
call_command("migrate", verbosity=0)
from tests.support.pages import rows
from tests.support.pages.admin import list_url, page_url, settings_url, verb_url
from tests.support.pipeline.factories import EndpointFactory
endpoint = EndpointFactory(tenant_id="acme")
job = rows.delivery(endpoint)
client = Client(headers={"host": "localhost"})
client.force_login(User.objects.create_superuser("jo"))
urls = ["/admin/webhooks_app/", list_url("endpoint"), list_url("delivery")]
urls += ["/admin/webhooks_app/endpoint/add/", settings_url(endpoint.pk)]
urls += [page_url("endpoint", endpoint.pk), page_url("delivery", job.pk), verb_url(endpoint.pk, "recover")]
urls += ["/admin/webhooks_app/endpoint/customer/", "/admin/webhooks_app/endpoint/customer/?tenant=acme"]
urls += [list_url("delivery") + "?since=3d", list_url("tenant"), page_url("event", job.event_id)]
for url in urls:
    page = client.get(url)
    assert page.status_code == 200, url
    assert "unfold/" in page.content.decode(), url
    print("works", url)
"""


@pytest.mark.slow
def test_all_page_types_render() -> None:
    environment = {**os.environ, "DJANGO_SETTINGS_MODULE": "tests.settings"}
    done = subprocess.run([sys.executable, "-c", SCRIPT], env=environment, capture_output=True, text=True)
    assert done.stdout.count("works") == 13, done.stderr
