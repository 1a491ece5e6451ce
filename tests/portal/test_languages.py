"""Translation coverage, text direction and number formats in the portal."""

import re
from typing import Any

import pytest
from django.test import Client
from django.utils import translation
from django.utils.translation import trans_real

from tests.support.api import rows
from tests.support.pages.portal import ROOT, Enter, all_states, paths, text_of
from webhooks_app.event_types import event_type

pytestmark = pytest.mark.django_db

# Text that is never translated: code, names, the time zone, units and HTTP reason phrases.
UNTRANSLATABLE = re.compile(
    r"(?s)<(script|style|svg|pre|code|title)\b.*?</\1>|<option value=\"whk_.*?</option>"
    r"|x\.hooks\.test|https?://[^\s\"<]*|order\.[\w*]+|invoice\.\*|evt_\w+|\bUTC\b|\bms\b|\bv1\b|\benvelope\b"
    r"|[45]\d\d [A-Z][a-z]+( [A-Z][a-z]+)*|Order paid|\bOrder\b|Python|JavaScript|Cloudflare|AWS WAF|Akamai"
    r"|Slack|Discord|Microsoft Teams|Svix|django-webhook|POST|PUT|PATCH|CSV|JSON Lines"
    r"|Ruby|PHP|Java|TypeScript|\bstandard\b|\((v1a|v2a|sha256|rfc9421\S*)\)"
    r"|\$[a-z]+|\{&quot;[^\"]*\}|yours|\(…\w+\)"
    r"|Django|Flask|FastAPI|Express|Next\.js|Spring Boot|Rails|ASP\.NET Core|Shell"
    r"|<bdi>[\w/-]+\.(py|m?js|go|java|php|rb|cs)</bdi>"
)


@pytest.fixture
def _marked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wrap every translated string in markers."""

    def mark(text: str) -> str:
        return f"⟦{text}⟧"

    backend = translation._trans
    monkeypatch.setattr(backend, "gettext", mark, raising=False)
    monkeypatch.setattr(
        backend, "ngettext", lambda one, many, n: mark(one if n == 1 else many), raising=False
    )


@pytest.mark.slow
@pytest.mark.usefixtures("_marked")
def test_all_visible_text_is_translatable(visitor: Enter) -> None:
    event_type("order.paid", title="Order paid", schema={"type": "object", "properties": {}})
    webhooks = all_states()
    jo, checked = visitor("jo@acme"), 0
    for endpoint in webhooks:
        for name, path in paths(endpoint).items():
            response = jo.get(path)
            if name not in ("addresses", "event_document") and response.status_code != 405:
                checked += 1
                assert untranslated(response.content.decode()) == set(), path
    assert checked > 35
    assert untranslated(jo.post(f"{ROOT}add/", {"url": "ftp://x"}).content.decode()) == set()


def untranslated(page: str) -> set[str]:
    """Return the visible words of a page that did not pass through gettext."""
    body = page[page.index("<body") :]
    while (inner := re.sub(r"⟦[^⟦⟧]*⟧", " ", body)) != body:
        body = inner
    body = UNTRANSLATABLE.sub(" ", body)
    visible = [*re.findall(r'(?:aria-label|placeholder)="([^"]*)"', body), re.sub(r"<[^>]*>", " ", body)]
    return {word for text in visible for word in re.findall(r"[^\W\d_]{3,}", text)}


@pytest.mark.parametrize(
    ("code", "html", "visible", "number"),
    [
        ("de", '<html lang="de">', "Zeitraum", "1.234"),
        ("tr", '<html lang="tr">', "Zaman aralığı", "1.234"),
        ("ar", '<html lang="ar" dir="rtl">', "النطاق الزمني", ""),
        ("fr", '<html lang="en">', "Time range", ""),
    ],
)
def test_pages_use_the_locale_text_direction_and_number_format(
    visitor: Enter, monkeypatch: pytest.MonkeyPatch, code: str, html: str, visible: str, number: str
) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    monkeypatch.setattr(
        "webhooks_app.pages.recovery.count_recoverable_since", lambda *_: dict.fromkeys(_[2], 1234)
    )
    with translation.override(code):
        page = visitor("jo@acme").get(f"{ROOT}{endpoint.public_id}/recover/").content.decode()
    assert html in page
    assert visible in page
    assert number in page


def test_errors_are_translated(visitor: Enter) -> None:
    jo = visitor("jo@acme")
    rows.endpoint(tenant_id="acme", events=["order.*"])
    with translation.override("de"):
        page = jo.post(f"{ROOT}add/", {"url": "https://127.0.0.1/"}).content.decode()
        gone = jo.get(f"{ROOT}whk_01MAKGC8NHKSHHK7952FQ3KV50/").content.decode()
    with translation.override("ar"):
        assert "\u2068order.*\u2069" in jo.get(ROOT).content.decode(), "or it would read *.order"
    assert "Der Host muss ein Name sein, keine IP-Adresse" in page
    assert "Dieser Eintrag existiert nicht oder wurde gelöscht." in gone


def assert_errors_are_translated(client: Client, path: str, values: dict[str, Any], field: str) -> None:
    """Submit a form in each language, and check that no two consecutive English words of the error remain."""
    errors = {}
    for language in ("en", "de", "tr", "ar"):
        with translation.override(language):
            errors[language] = str(client.post(path, values).context["form"].errors[field][0])
    english = re.findall(r"(?=\b([a-z]+ [a-z]+)\b)", errors.pop("en"))
    assert english
    assert [text for text in errors.values() if any(words in text for words in english)] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("secret", "signing"),
    [
        ("plain text secret", ["v1"]),
        ("whsec_!", ["v1"]),
        ("whsec_AAAA", ["v1"]),
        ("whsec_" + "A" * 32, ["v2a"]),
        ("whsec_" + "A" * 32, ["rfc9421-es256"]),
        ("whsk_" + "A" * 86 + "==", ["v2a"]),
        ("whpk_AAAA", ["v1"]),
        ("short", ["sha256"]),
        ("${vault://billing/key}", ["v1"]),
        ("${vault", ["v1"]),
    ],
)
def test_signing_secret_errors_are_translated(visitor: Enter, secret: str, signing: list[str]) -> None:
    jo, endpoint = visitor("jo@acme"), rows.endpoint(tenant_id="acme")
    values = {
        "url": "https://x.hooks.test/",
        "events": "*",
        "overlap": "24",
        "secret": secret,
        "signing": signing,
    }
    for path in (f"{ROOT}add/", f"{ROOT}{endpoint.public_id}/secret/"):
        assert_errors_are_translated(jo, path, values, "secret")


def test_error_for_keeping_and_replacing_the_secret_is_translated(visitor: Enter) -> None:
    path = f"{ROOT}{rows.endpoint(tenant_id='acme').public_id}/secret/"
    values = {"overlap": "24", "signing": "v1", "keep_secret": "on", "secret": "whsec_" + "A" * 32}
    assert_errors_are_translated(visitor("jo@acme"), path, values, "keep_secret")


@pytest.mark.parametrize(
    "url", ["http://x.hooks.test/", "https://shop.localhost/", "https://localhost:9000/"]
)
def test_local_url_gets_advice_for_customers(
    visitor: Enter, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    jo, values = visitor("jo@acme"), {"url": url, "events": "*"}
    with caplog.at_level("INFO", "webhooks_app.destinations"):
        page = jo.post(f"{ROOT}add/", values).text
    assert "enter a public HTTPS URL" in page
    assert "DEV_RECEIVERS" not in page
    assert "enable DEV_RECEIVERS" in caplog.text
    assert_errors_are_translated(jo, f"{ROOT}add/", values, "url")


@pytest.mark.parametrize("code", ["fr", "he", "pt-br"])
def test_language_without_a_catalog_is_not_mixed_with_english(visitor, code):
    """Django's own catalogs translate words such as "Search", and the names of months."""
    jo = visitor("jo@acme")
    endpoint, *_ = all_states()
    for path in (f"{ROOT}deliveries/", f"{ROOT}{endpoint.public_id}/settings/", f"{ROOT}whk_missing/"):
        with translation.override(code):
            page = text_of(jo.get(path))
            assert translation.get_language() == code
        assert page == text_of(jo.get(path))


def test_layout_keeps_the_sites_language(visitor, settings, tmp_path):
    folder = tmp_path / "webhooks_app" / "portal"
    folder.mkdir(parents=True)
    (folder / "layout.html").write_text('{% load i18n %}{% translate "Search" %}{{ portal.content }}')
    settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": [tmp_path]}]
    rows.delivery(rows.endpoint("acme"))
    with translation.override("fr"):
        page = visitor("jo@acme").get(f"{ROOT}deliveries/").text
    assert page.startswith("Rechercher")
    assert page.count("Rechercher") == 1


def test_projects_own_catalog_is_used(visitor, monkeypatch):
    """The catalog need not translate the message that names its language."""
    with translation.override("fr"):
        catalog = trans_real.catalog()._catalog._catalogs[0]
        monkeypatch.setitem(catalog, "All times are in %(zone)s.", "Fuseau horaire : %(zone)s.")
        assert "Fuseau horaire : UTC." in visitor("jo@acme").get(ROOT).text
