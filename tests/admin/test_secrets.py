"""A new secret appears only in the response to the request that created it."""

import json
import sys
from collections.abc import Callable, Iterator
from html import unescape
from typing import Any

import pytest
from django.contrib.admin import site
from django.contrib.admin.models import LogEntry
from django.contrib.staticfiles.storage import StaticFilesStorage
from django.core import mail
from django.core.signals import got_request_exception
from django.http import HttpRequest, HttpResponse
from django.test import Client
from django.views.debug import ExceptionReporter

from tests.support.pages import rows
from tests.support.pages.admin import confirm_action, fields_of, list_url, page_url, settings_url, verb_url
from webhooks_app.actions.access.api_keys import authenticate, create_api_key
from webhooks_app.admin import endpoints
from webhooks_app.destinations.encryption import decrypt_secret
from webhooks_app.models import ApiKey, AuditEntry, Endpoint, EndpointSecret

pytestmark = pytest.mark.django_db
ADD = "/admin/webhooks_app/endpoint/add/"
ADD_KEY = "/admin/webhooks_app/apikey/add/"
TYPED = "typed-into-a-form"


def shown_secret(response: HttpResponse) -> str:
    """Return the secret on a page, after checking that it is not stored elsewhere."""
    assert response.status_code == 200
    assert "no-store" in response["Cache-Control"]
    assert "private" in response["Cache-Control"]
    secret = str(response.context["secret"])
    assert response.content.decode().count(secret) == 1
    assert secret not in str(response.cookies)
    assert secret not in str(response.headers)
    return secret


def stored_logs() -> str:
    """Return the contents of the logs in the database."""
    tables = (LogEntry, AuditEntry, Endpoint, EndpointSecret, ApiKey)
    return json.dumps([list(each.objects.values()) for each in tables], default=str)


def pages(client: Client, endpoint: Endpoint) -> Iterator[str]:
    """Yield every page that could show something of an endpoint."""
    for model in ("endpoint", "delivery", "attempt", "event", "auditentry", "apikey"):
        yield client.get(list_url(model)).content.decode()
    yield client.get(settings_url(endpoint.pk)).content.decode()
    for verb in ("test", "replay", "rotate-secret"):
        yield client.get(verb_url(endpoint.pk, verb)).content.decode()
    yield client.get(f"/admin/webhooks_app/endpoint/{endpoint.pk}/history/").content.decode()
    yield client.get("/admin/").content.decode()


def fail(*_: object, **__: object) -> None:
    """Simulate a bug by raising an exception."""
    raise RuntimeError("a bug")


def reports_of(client: Client, url: str, sent: dict[str, Any]) -> list[str]:
    """Return Django's error report for a failing POST request, including local variables."""
    reports: list[str] = []

    def report(request: HttpRequest, **_: object) -> None:
        reporter = ExceptionReporter(request, *sys.exc_info())
        reports.extend([reporter.get_traceback_text(), reporter.get_traceback_html()])

    got_request_exception.connect(report)
    try:
        client.raise_request_exception = False
        assert client.post(url, sent).status_code == 500
    finally:
        got_request_exception.disconnect(report)
    return reports


def test_a_new_endpoints_secret_is_shown_once(boss: Client) -> None:
    sent = fields_of(boss.get(ADD).content.decode(), url="https://new.customer.com/", tenant_id="birch")
    secret = shown_secret(boss.post(ADD, sent))
    [endpoint] = Endpoint.objects.all()
    [row] = EndpointSecret.objects.all()
    assert decrypt_secret(endpoint.public_id, 1, row.sealed) == secret
    assert secret not in stored_logs()
    for page in pages(boss, endpoint):
        assert secret not in page
        assert row.sealed not in page
        assert "whsec_" not in page


def test_a_rotated_secret_is_shown_once(boss: Client) -> None:
    created = rows.registered()
    url = verb_url(created.endpoint.pk, "rotate-secret")
    secret = shown_secret(boss.post(url, {"overlap_hours": "24"}))
    assert secret != created.secret
    assert [row.version for row in EndpointSecret.objects.order_by("version")] == [1, 2]
    for page in pages(boss, created.endpoint):
        assert secret not in page
        assert created.secret not in page
    assert secret not in stored_logs()


def test_opening_the_rotation_page_rotates_nothing(boss: Client) -> None:
    endpoint = rows.endpoint()
    assert boss.get(verb_url(endpoint.pk, "rotate-secret")).status_code == 200
    assert boss.post(verb_url(endpoint.pk, "rotate-secret"), {"overlap_hours": "169"}).status_code == 200
    assert EndpointSecret.objects.count() == 1


def test_a_new_api_key_is_shown_once_and_works(boss: Client) -> None:
    sent = {"name": "ci", "scope": "tenant", "scope_id": "birch", "environment": "live"}
    key = shown_secret(boss.post(ADD_KEY, {**sent, "permissions": ["webhooks:read"]}))
    actor = authenticate(key)
    assert actor is not None
    assert (actor.scope_id, actor.permissions) == ("birch", frozenset({"webhooks:read"}))
    assert key not in stored_logs()
    [row] = ApiKey.objects.all()
    page = boss.get(page_url("apikey", row.pk)).content.decode()
    assert key not in page
    assert row.sha256 not in page


def test_invalid_api_key_values_show_field_errors(boss: Client) -> None:
    sent = {
        "name": "ci",
        "scope": "platform",
        "scope_id": "x",
        "environment": "live",
        "permissions": "events:write",
    }
    response = boss.post(ADD_KEY, sent)
    assert response.status_code == 200
    assert "must be omitted for the platform scope" in response.content.decode()
    assert not ApiKey.objects.exists()


def test_api_key_cannot_exceed_its_creators_permissions(staff: Callable[..., Client]) -> None:
    staff_client = staff("add_apikey", "add_event")
    sent = {"name": "ci", "scope": "platform", "environment": "live"}
    page = staff_client.get(ADD_KEY).content.decode()
    assert 'value="events:write"' in page
    assert 'value="webhooks:read"' not in page
    assert "webhooks:read needs webhooks_app.view_attempt" in page
    for permission in ("webhooks:read", "webhooks:manage"):
        rejected = staff_client.post(ADD_KEY, {**sent, "permissions": [permission]})
        assert "is not one of the available choices" in rejected.content.decode()
    assert not ApiKey.objects.exists()
    assert shown_secret(staff_client.post(ADD_KEY, {**sent, "permissions": ["events:write"]}))


def test_routing_events_requires_permission_to_view_them(staff: Callable[..., Client]) -> None:
    staff_client, endpoint = staff("add_endpoint", "change_endpoint"), rows.endpoint()
    sent = fields_of(
        staff_client.get(ADD).content.decode(), url="https://mine.customer.com/", events="*", platform="on"
    )
    url = settings_url(endpoint.pk)
    moved = fields_of(staff_client.get(url).content.decode(), url="https://mine.customer.com/")
    rotated = verb_url(endpoint.pk, "rotate-secret"), {"overlap_hours": "24"}
    # The error must not reveal internal names either.
    unknown = {**sent, "url": "https://nowhere.invalid/"}
    for page_path, values in ((ADD, sent), (ADD, unknown), (url, moved), rotated):
        assert "webhooks_app.view_event" in staff_client.post(page_path, values).content.decode()
    assert Endpoint.objects.get().url == endpoint.url
    assert EndpointSecret.objects.count() == 1


def test_secret_headers_are_not_kept_when_the_host_changes(boss: Client) -> None:
    endpoint = rows.endpoint(headers=[{"name": "Authorization", "value": "hush-hush"}])
    url = settings_url(endpoint.pk)
    moved = fields_of(boss.get(url).content.decode(), url="https://mine.customer.com/")
    response = boss.post(url, moved)
    assert list(response.context["form"].errors) == ["header_0_value"]
    assert "Authorization" in response.content.decode()
    assert Endpoint.objects.get().url == endpoint.url
    assert boss.post(url, {**moved, "header_0_name": ""}).status_code == 302


def test_a_key_is_revoked_by_the_action(boss: Client) -> None:
    created = create_api_key(rows.OPERATOR, scope="platform")
    sent = {"action": "revoke_selected", "_selected_action": [created.api_key.pk]}
    confirm_action(boss, boss.post(list_url("apikey"), sent))
    assert authenticate(created.key) is None
    assert AuditEntry.objects.filter(action="api_key.revoked").count() == 1


def test_encrypted_header_values_are_not_shown(boss: Client) -> None:
    endpoint = rows.endpoint(headers=[{"name": "X-Key", "value": "hush-hush", "secret": True}])
    [header] = endpoint.headers
    for page in pages(boss, endpoint):
        assert "hush-hush" not in page
        assert header["sealed"] not in page


def test_url_path_appears_only_in_settings_and_requests(boss: Client, staff: Any) -> None:
    endpoint = rows.endpoint()
    job = rows.delivery(endpoint)
    seen = rows.attempt(job)
    own = settings_url(endpoint.pk)
    assert "S3CRET" in boss.get(own).content.decode()
    staff_client = staff("view_delivery", "view_attempt", "view_event")
    assert "S3CRET" not in staff_client.get(page_url("delivery", job.pk)).content.decode()
    assert "/T1/S3CRET" in boss.get(page_url("delivery", job.pk)).content.decode()
    urls = [page_url("attempt", seen.pk), page_url("event", job.event_id)]
    for model in ("endpoint", "delivery", "attempt", "auditentry"):
        urls.append(list_url(model))
    for url in urls:
        assert "S3CRET" not in boss.get(url).content.decode(), url
    assert "https://hooks.customer.com" in boss.get(page_url("attempt", seen.pk)).content.decode()


def test_invalid_form_does_not_retain_secret_headers(boss: Client, caplog: Any) -> None:
    sent = fields_of(boss.get(ADD).content.decode(), url="http://bad", header_0_value="[1, 2")
    assert boss.post(ADD, sent).status_code == 200
    assert "[1, 2" not in caplog.text


def test_the_report_of_an_error_has_no_new_secret(
    staff: Callable[..., Client], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rendering the page can fail, for example if `collectstatic` has missed a file."""
    staff_client = staff("add_endpoint", "view_event")  # The report then includes the whole template context.
    sent = fields_of(
        staff_client.get(ADD).content.decode(), url="https://new.customer.com/", tenant_id="birch"
    )
    real = StaticFilesStorage.url
    monkeypatch.setattr(
        StaticFilesStorage, "url", lambda self, name: fail() if "shown_once" in name else real(self, name)
    )
    text = unescape("".join(reports_of(staff_client, ADD, sent)))
    secret = decrypt_secret(Endpoint.objects.get().public_id, 1, EndpointSecret.objects.get().sealed)
    assert "a bug" in text
    assert secret not in text


@pytest.mark.slow
@pytest.mark.parametrize("page_path", ["the action", "before the view"])
@pytest.mark.parametrize("page", ["add", "change"])
def test_the_report_of_an_error_has_no_secret_header(
    boss: Client, monkeypatch: pytest.MonkeyPatch, settings: Any, page: str, page_path: str
) -> None:
    """Django emails POST data to ADMINS. The HTML version also includes local variables."""
    address = "operator@example.com"
    settings.ADMINS = [address]
    url = ADD if page == "add" else settings_url(rows.registered().endpoint.pk)
    sent = fields_of(
        boss.get(url).content.decode(),
        url="https://new.customer.com/",
        tenant_id="acme",
        auth_method="bearer",
        bearer_token=TYPED,
    )

    if page_path == "the action":
        for name in ("register_endpoint", "update_endpoint"):
            monkeypatch.setattr(endpoints, name, fail)
    else:
        monkeypatch.setattr(site, "has_permission", fail)
    reports = reports_of(boss, url, sent)
    [message] = mail.outbox
    for text in [*reports, message.body]:
        assert "a bug" in text
        assert TYPED not in text
