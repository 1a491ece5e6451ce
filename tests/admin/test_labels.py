"""The admin's pages use readable labels instead of column names and codes."""

import re
from html import unescape

import pytest
from django.urls import reverse
from django.utils import timezone, translation

from tests.support.pages import rows
from tests.support.pages.admin import list_url, page_url, settings_url
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.admin.api_keys import PERMISSION_DESCRIPTIONS
from webhooks_app.models import AuditEntry, Job
from webhooks_app.templatetags.webhooks_app import local_date

pytestmark = pytest.mark.django_db

COLUMN_NAMES = re.compile(
    r"\b[A-Z]\w+ id\b|Fanned out|Set aside|Next at\b|Params|Duration ms|Hasten|Target ip"
)
# "Webhooks" is the app's name, and codes such as webhook.test keep the word.
OLD_NOUN = re.compile(r"\b(Webhook|webhooks?)\b(?![.:_-]\w)")


def read(client, url):
    response = client.get(url)
    assert response.status_code == 200, url
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", response.content.decode())).split())


@pytest.mark.slow
def test_pages_have_no_column_names_and_say_endpoint(boss):
    endpoint = rows.endpoint(description="Orders")
    delivery = rows.delivery(endpoint)
    key = create_api_key(rows.OPERATOR, scope="tenant", scope_id="acme", permissions=["webhooks:replay"])
    objects = [
        endpoint,
        delivery,
        delivery.event,
        rows.attempt(delivery, error="status_4xx", http_status=404, reply_body=b'{"a":1}'),
        rows.entry(),
        rows.inbound(),
        key.api_key,
        recover(rows.OPERATOR, endpoint, since=timezone.now()),
        AuditEntry.objects.earliest("pk"),
    ]
    pages = {}
    for row in objects:
        model = row._meta.model_name
        pages[model] = read(boss, page_url(model, row.pk))
        for page in (pages[model], read(boss, list_url(model))):
            assert not COLUMN_NAMES.findall(page), model
            assert not OLD_NOUN.findall(page), model
            assert "Webhooks › Webhooks" not in page

    assert not COLUMN_NAMES.findall(read(boss, settings_url(endpoint.pk)))
    assert '{ "data": { "n": 1 } }' in pages["event"]
    assert "Result: 404 Not Found Explanation: The receiver's server could not find" in pages["attempt"]
    assert '{ "a": 1 }' in pages["attempt"]
    assert "status_4xx" not in read(boss, list_url("attempt"))
    assert "View, test, resend, recover and replay (webhooks:replay)" in pages["apikey"]
    assert "Endpoint added" in pages["auditentry"]


def test_event_catalog_says_endpoint(client):
    assert not OLD_NOUN.findall(read(client, reverse("webhooks_app:catalogue")))


def test_jobs_are_canceled_not_stopped(boss):
    job = recover(rows.OPERATOR, rows.endpoint(), since=timezone.now())
    assert "Cancel job" in read(boss, page_url("job", job.pk))
    Job.objects.update(state="cancelled", finished_at=timezone.now())
    for url in (page_url("job", job.pk), list_url("job")):
        assert set(re.findall(r"Cancell?ed|Stop", read(boss, url))) == {"Canceled"}


def test_every_permission_is_described():
    assert set(PERMISSION_DESCRIPTIONS) == {*PERMISSIONS, "events:erase"}


@pytest.mark.parametrize(("language", "text"), [("en", "1 Oct 2026"), ("de", "1. Okt. 2026")])
def test_dates_follow_the_language(language, text):
    with translation.override(language):
        assert local_date(rows.NOW, "j M Y") == text
