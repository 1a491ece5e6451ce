"""An absolute link has the path of the site once, whether or not its thread has a script prefix."""

from urllib.parse import parse_qs, urlsplit

import pytest
from django.test.utils import override_script_prefix
from django.urls import reverse

from tests.support.pipeline.factories import EndpointFactory
from webhooks_app import create_portal_link
from webhooks_app.connect.serializers import build_default_context
from webhooks_app.notifications.messages import _build_portal_url
from webhooks_app.ops.alerts.channels import admin_url

pytestmark = pytest.mark.django_db

SITE = "https://www.example.com"


@pytest.mark.parametrize("slash", ["", "/"])
@pytest.mark.parametrize(
    ("site_path", "script_name", "thread_prefix", "expected"),
    [
        ("", None, "/", ""),
        ("", "/", "/", ""),
        ("", "/app", "/", "/app"),
        ("", "/app/", "/app/", "/app"),
        ("", None, "/app/", "/app"),
        ("/app", None, "/", "/app"),
        ("/app", None, "/app/", "/app"),
        ("/app", "/app", "/", "/app"),
        ("/app", "/app", "/app/", "/app"),
        ("/ad", None, "/", "/ad"),
        ("/admin", None, "/", "/admin"),
        ("", "/admin", "/", "/admin"),
        ("", "/my café", "/", "/my%20caf%C3%A9"),
        ("", "/my café", "/my café/", "/my%20caf%C3%A9"),
    ],
)
def test_link_has_the_path_once(settings, site_path, slash, script_name, thread_prefix, expected):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": SITE + site_path + slash}
    settings.FORCE_SCRIPT_NAME = script_name
    # A portal link takes only the scheme and the host from SITE_URL.
    home = (expected if script_name or thread_prefix != "/" else "") + reverse("webhooks_portal:webhooks")
    with override_script_prefix(thread_prefix):
        assert admin_url("index") == f"{SITE}{expected}/admin/"
        link = create_portal_link(tenant="acme", page=reverse("webhooks_portal:deliveries"))
    assert link.url.startswith(f"{SITE}{home}enter/")
    assert parse_qs(urlsplit(link.url).query) == {"next": [f"{home}deliveries/"]}


def test_email_does_not_repeat_a_path_that_is_part_of_the_urlconf(settings):
    home = reverse("webhooks_portal:webhooks")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": SITE + home}
    endpoint = EndpointFactory()
    assert _build_portal_url(endpoint, None) == f"{SITE}{home}{endpoint.public_id}/"


def test_request_knows_where_the_site_is_mounted(settings, rf):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": f"{SITE}/home"}
    link = create_portal_link(tenant="acme", request=rf.get("/"))
    assert link.url.startswith(f"{SITE}{reverse('webhooks_portal:webhooks')}enter/")


@pytest.mark.parametrize("thread_prefix", ["/", "/app/"])
def test_serializer_links_to_pages_below_the_path_and_to_files_as_they_are(settings, thread_prefix):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": f"{SITE}/"}
    settings.FORCE_SCRIPT_NAME = "/app"
    settings.MEDIA_URL = "/media/"
    build_url = build_default_context()["request"].build_absolute_uri
    with override_script_prefix(thread_prefix):
        assert build_url(reverse("admin:index")) == f"{SITE}/app/admin/"
        assert build_url("/media/a.pdf") == f"{SITE}/media/a.pdf"
        assert build_url("https://files.example/admin/") == "https://files.example/admin/"
