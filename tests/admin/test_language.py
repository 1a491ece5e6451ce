"""The app's admin pages use one language."""

import re

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib import admin
from django.urls import path
from django.utils import translation

from tests.support.pages import rows

urlpatterns = i18n_patterns(path("admin/", admin.site.urls))


@pytest.fixture(autouse=True)
def _locale_middleware(settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
    with translation.override("en"):
        yield


def read_words(response):
    assert response.status_code == 200
    return sorted(re.findall(r"[^\W\d]+", re.sub(r"<[^>]*>", " ", response.text)))


@pytest.mark.slow
def test_pages_have_the_same_text_in_every_language(admin_client):
    endpoint = rows.endpoint()
    rows.delivery(endpoint)
    for page in ("", "endpoint/", "endpoint/add/", f"endpoint/{endpoint.pk}/change/", "delivery/", "apikey/"):
        english, german = (
            read_words(admin_client.get(f"/admin/webhooks_app/{page}", headers={"Accept-Language": code}))
            for code in ("en", "de")
        )
        assert german == english, page
    assert "Abmelden" in admin_client.get("/admin/", headers={"Accept-Language": "de"}).text


def test_links_keep_their_language_prefix(admin_client, settings):
    settings.ROOT_URLCONF, settings.LANGUAGE_CODE, settings.LANGUAGES = __name__, "de", [("de", "German")]
    for page in ("", "delivery/"):
        text = admin_client.get(f"/de/admin/webhooks_app/{page}").text
        assert "Log out" in text
        assert set(re.findall(r'"/(\w\w)/admin/', text)) == {"de"}
