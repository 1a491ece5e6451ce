"""The app's breadcrumbs have the markup of Django's own, which differs between versions."""

import re

from tests.support.pages.admin import list_url, page_url, settings_url, verb_url
from tests.support.pipeline.factories import EndpointFactory
from tests.support.sources import ROOT

BREADCRUMBS = re.compile(r'<(div|ol) class="breadcrumbs">.*?</\1>', re.DOTALL)


def read_markup(client, url):
    """Return the tags and separators of a page's breadcrumbs, without link targets."""
    html = re.sub(r' href=".*?"', "", BREADCRUMBS.search(client.get(url).text)[0])
    return re.findall(r"<.*?>|&rsaquo;", html)


def test_breadcrumbs_match_djangos(boss, admin_user):
    pk = EndpointFactory(description="Orders &rsaquo; <b>").pk
    urls_by_model_url = {
        "/admin/auth/user/": [f"{list_url('endpoint')}customer/"],
        "/admin/auth/group/add/": [page_url("endpoint", pk), settings_url(pk)],
        f"/admin/auth/user/{admin_user.pk}/history/": [verb_url(pk, "recover")],
    }
    for model_url, urls in urls_by_model_url.items():
        for url in urls:
            assert read_markup(boss, url) == read_markup(boss, model_url), url


def test_no_template_chooses_the_markup_itself():
    templates = (ROOT / "webhooks_app" / "templates").rglob("*.html")
    assert [path.name for path in templates if 'class="breadcrumbs"' in path.read_text()] == []
