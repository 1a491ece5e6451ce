"""Django's error emails contain neither the portal's cookies nor the proxy's password."""

import re

import pytest
from django.apps import apps
from django.db import OperationalError
from django.http import HttpResponse
from django.test import Client
from django.utils.log import AdminEmailHandler
from django.views.debug import SafeExceptionReporterFilter, get_default_exception_reporter_filter

from webhooks_app import create_portal_link
from webhooks_app.portal import page

pytestmark = pytest.mark.django_db


class ProjectFilter(SafeExceptionReporterFilter):
    hidden_settings = re.compile(r"(?ix) basket  # The shopping basket.")


class RecordingHandler(AdminEmailHandler):
    def send_mail(self, subject, message, *args, html_message, **kwargs):
        self.texts = [message, html_message]


def fail(*args, **kwargs):
    raise OperationalError("The database is down.")


def failing_middleware(get_response):
    return fail


def maintenance_middleware(get_response):
    return lambda request: HttpResponse(status=503)


@pytest.fixture(autouse=True)
def _reset_filter():
    get_default_exception_reporter_filter.cache_clear()
    yield
    get_default_exception_reporter_filter.cache_clear()


@pytest.mark.parametrize("has_own_filter", [False, True])
@pytest.mark.parametrize("source", ["view", "failing_middleware", "maintenance_middleware"])
def test_email_has_no_session(settings, client, monkeypatch, caplog, source, has_own_filter):
    if has_own_filter:
        settings.DEFAULT_EXCEPTION_REPORTER_FILTER = f"{__name__}.ProjectFilter"
    home = client.get(create_portal_link("acme").url)["Location"]
    hidden = [client.cookies["webhooks_portal"].value.partition(".")[0], "unsaved-input"]
    client.cookies.load({"webhooks_portal_draft": hidden[1], "basket": "three-apples"})
    failing_client = Client(raise_request_exception=False)
    failing_client.cookies = client.cookies
    with monkeypatch.context() as patch:
        if source == "view":
            patch.setattr(page, "count_requests", fail)
        else:
            settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.{source}"]
        assert failing_client.get(home).status_code >= 500

    handler = RecordingHandler(include_html=True)
    handler.emit(caplog.records[-1])

    for text in handler.texts:
        assert "webhooks_portal_draft" in text
        assert not [value for value in hidden if value in text]
        assert ("three-apples" in text) is not has_own_filter
    assert client.get(home).status_code == 200


def test_proxy_password_is_hidden_outside_requests_too(configure):
    configure(PROXY_URL="http://shop:hunter2@proxy.example.com:3128")
    apps.get_app_config("webhooks_app").ready()
    assert "hunter2" not in str(get_default_exception_reporter_filter().get_safe_settings())
