"""A project with django-oauth-toolkit: `oauth_site.py PORT CLIENT_ID CLIENT_SECRET`.

`/oauth/token/` issues tokens. `/decorator` rejects an invalid token with 403, and `/drf` with 401.
"""

import sys
from typing import Any

import django
from django.conf import settings
from django.core.management import call_command
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import include, path

urlpatterns: list[Any] = []


def accept(request: HttpRequest) -> HttpResponse:
    """Accept an event."""
    return HttpResponse()


def main(port: str, client_id: str, client_secret: str) -> None:
    """Create the database in the current directory, and serve requests."""
    options = {"timeout": 60, "transaction_mode": "IMMEDIATE", "init_command": "PRAGMA synchronous=OFF"}
    settings.configure(
        SECRET_KEY="a-key-for-tests-only",
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=__name__,
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "oauth2_provider"],
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "tokens.sqlite3", "OPTIONS": options}
        },
        MIGRATION_MODULES=dict.fromkeys(("auth", "contenttypes", "oauth2_provider")),
        REST_FRAMEWORK={
            "DEFAULT_AUTHENTICATION_CLASSES": ["oauth2_provider.contrib.rest_framework.OAuth2Authentication"],
            "DEFAULT_PERMISSION_CLASSES": ["oauth2_provider.contrib.rest_framework.TokenHasReadWriteScope"],
            "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.JSONRenderer"],
        },
    )
    django.setup()
    from oauth2_provider.decorators import protected_resource  # type: ignore[import-untyped]
    from oauth2_provider.models import Application  # type: ignore[import-untyped]
    from rest_framework.decorators import api_view

    call_command("migrate", run_syncdb=True, skip_checks=True, verbosity=0)
    Application.objects.create(
        client_id=client_id,
        client_secret=client_secret,
        hash_client_secret=False,
        client_type=Application.CLIENT_CONFIDENTIAL,
        authorization_grant_type=Application.GRANT_CLIENT_CREDENTIALS,
    )
    urlpatterns.append(path("oauth/", include("oauth2_provider.urls")))
    urlpatterns.append(path("decorator", protected_resource()(accept)))
    urlpatterns.append(path("drf", api_view(["POST"])(accept)))
    run("127.0.0.1", int(port), get_wsgi_application(), threading=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
