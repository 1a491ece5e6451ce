"""Saving an endpoint's form writes only what its user has changed, in the portal and the admin."""

from itertools import permutations

import pytest

from tests.support.pages.admin import fields_of
from webhooks_app import endpoints
from webhooks_app.conf.definition import PORTAL_OPTIONS
from webhooks_app.destinations.encryption import decrypt_header
from webhooks_app.models import Endpoint
from webhooks_app.pages.endpoint_form.merging import MergingForm

from .editing import OTHER_URL, URL, create, editor, portal, summary_links
from .layouts import override_templates

__all__ = ["editor", "portal"]

SLACK = "https://hooks.slack.com/services/T1/B1/"
CONFLICT = "was changed after you opened the page"
OAUTH = {"token_url": "https://login.hooks.test/token", "client_id": "shop", "client_secret": "hush"}


@pytest.fixture(autouse=True)
def _offer_everything(portal, configure):
    hosts = dict.fromkeys(("*.hooks.test", "hooks.slack.com"), ("127.0.0.1",))
    configure(PORTAL_OPTIONS=PORTAL_OPTIONS, STATIC_HOSTS=hosts, DESTINATIONS=["redis"])


def open_form(editor):
    return editor.client.get(editor.url)


def read_headers(endpoint):
    return {
        header["name"]: header.get("value")
        or decrypt_header(endpoint.public_id, header["name"], header["sealed"])
        for header in endpoint.headers
    }


def bearer(token):
    return [{"name": "Authorization", "value": f"Bearer {token}"}]


# The input that changes a setting, and whether an endpoint has that change.
EDITS = {
    "url": ({"url": f"{URL}/new"}, lambda saved: saved.url == f"{URL}/new"),
    "events": ({"events_typed": "user.joined"}, lambda saved: "user.joined" in saved.events),
    "filter": ({"filter": '{"data.a": 1}'}, lambda saved: saved.filter == {"data.a": 1}),
    "token": (
        {"auth_method": "bearer", "bearer_token": "hush"},
        lambda saved: read_headers(saved).get("Authorization") == "Bearer hush",
    ),
    "header": (
        {"header_0_name": "X-Team", "header_0_value": "blue"},
        lambda saved: read_headers(saved).get("X-Team") == "blue",
    ),
    "delays": ({"retry_delays": "5m"}, lambda saved: saved.policy_overrides.get("waits") == [300]),
    "timeout": ({"timeout": "7s"}, lambda saved: saved.policy_overrides.get("total_timeout") == 7),
    "rate": ({"rate_limit": "3"}, lambda saved: saved.rate_limit["per_second"] == 3),
    "burst": ({"burst": "9"}, lambda saved: saved.rate_limit["burst"] == 9),
    "format": ({"format": "cloudevents"}, lambda saved: saved.format == "cloudevents"),
}
ORDER = list(EDITS)
PAIRS = [pair for index in range(len(ORDER) - 1) for pair in permutations(ORDER[index : index + 2])]


@pytest.mark.slow
@pytest.mark.parametrize(("theirs", "mine"), PAIRS)
def test_different_settings_are_merged(editor, theirs, mine):
    create(events=["order.paid"], rate_limit={"per_second": 5})
    page = open_form(editor)
    editor.save(**EDITS[theirs][0])
    saved = editor.save(page, **EDITS[mine][0])
    assert EDITS[theirs][1](saved)
    assert EDITS[mine][1](saved)


def test_untouched_form_undoes_nothing(editor):
    endpoint = create(headers=[{"name": "X-Old", "value": "1"}], channels=["eu"], batch={"max_events": 5})
    page = open_form(editor)
    changed = endpoints.update(
        endpoint,
        url=OTHER_URL,
        event_types=["user.joined"],
        description="Two\nlines",
        headers=[{"name": "X-Api-Key", "value": "hush"}, {"name": "X-Team", "value": "blue"}],
        authentication={"oauth": OAUTH},
        channels=None,
        batch=None,
        api_version="latest",
        receipts=True,
        enabled=False,
    )
    assert editor.save(page).revision == changed.revision
    # Browsers remove the line breaks from a text input.
    assert editor.save(description="Twolines").revision == changed.revision


def test_conflict_waits_for_a_decision(editor):
    endpoint = create()
    sent = fields_of(open_form(editor).text, url=f"{URL}/mine", description="Mine")
    theirs = endpoints.update(endpoint, url=f"{URL}/theirs", channels=["eu"])
    for _reload in range(2):
        page = editor.client.post(editor.url, sent)
        assert summary_links(page) == ["url"]
        assert f"{CONFLICT}. The saved value is now “{URL}/theirs”." in page.text
        assert f'<a href="{editor.url}">Discard my changes</a>' in page.text
        assert Endpoint.objects.get().revision == theirs.revision
    shown = fields_of(page.text)
    assert (shown["url"], shown["description"], shown["channels"]) == (f"{URL}/mine", "Mine", "eu")

    endpoints.update(endpoint, url=f"{URL}/third")
    page = editor.edit(page)
    assert f"“{URL}/third”" in page.text
    endpoints.update(endpoint, channels=["us"])
    saved = editor.save(page)
    assert (saved.url, saved.description, saved.channels) == (f"{URL}/mine", "Mine", ["us"])


def test_equal_changes_are_no_conflict(editor):
    endpoint = create(events=["order.paid"])
    page = open_form(editor)
    changed = endpoints.update(endpoint, description="Same", event_types=["order.sent", "order.paid"])
    assert editor.save(page, description=" Same", events_typed="order.sent").revision == changed.revision


def test_validation_error_loses_no_change(editor):
    endpoint = create()
    page = open_form(editor)
    endpoints.update(endpoint, url=OTHER_URL)
    page = editor.edit(page, description="Mine", timeout="soon")
    assert summary_links(page) == ["timeout"]
    endpoints.update(endpoint, description="Theirs", channels=["eu"])
    page = editor.edit(page)
    assert summary_links(page) == ["description", "timeout"]
    saved = editor.save(page, timeout="")
    assert (saved.url, saved.description, saved.channels) == (OTHER_URL, "Mine", ["eu"])


@pytest.mark.parametrize(
    ("options", "theirs", "mine", "field"),
    [
        (
            {"headers": bearer("hush-1")},
            {"headers": bearer("hush-2")},
            {"bearer_token": "hush-3"},
            "auth_method",
        ),
        (
            {"headers": [{"name": "X-Api-Key", "value": "hush-1"}]},
            {"headers": [{"name": "X-Api-Key", "value": "hush-2"}]},
            {"header_0_value": "hush-3"},
            "header_0_name",
        ),
        (
            {"authentication": {"oauth": OAUTH}},
            {"authentication": {"oauth": {**OAUTH, "client_secret": "hush-2"}}},
            {"oauth_client_secret": "hush-3"},
            "auth_method",
        ),
        (
            {"url": f"{SLACK}hush-1", "format": "slack"},
            {"url": f"{SLACK}hush-2"},
            {"url": f"{SLACK}hush-3"},
            "url",
        ),
    ],
)
def test_conflict_shows_no_secret(editor, options, theirs, mine, field):
    endpoint = endpoints.update(create(), **options)
    page = open_form(editor)
    changed = endpoints.update(endpoint, **theirs)
    conflict = editor.edit(page, **mine)
    assert list(conflict.context["form"].errors) == [field]
    assert "hush" not in page.text + conflict.text
    assert Endpoint.objects.get().revision == changed.revision
    assert editor.save(conflict, **mine).revision > changed.revision


def test_repeated_submission_does_not_conflict_with_itself(editor):
    create(headers=bearer("old"))
    sent = fields_of(open_form(editor).text, bearer_token="new")
    editor.client.post(editor.url, sent)
    revision = Endpoint.objects.get().revision
    assert "already been submitted" in editor.client.post(editor.url, sent, follow=True).text
    assert Endpoint.objects.get().revision == revision


def test_section_that_appears_later_is_not_blank(editor):
    endpoint = endpoints.update(create(), url="rediss://one.hooks.test/orders")
    page = open_form(editor)
    endpoints.update(endpoint, url=URL, method="PUT", headers=bearer("hush"), batch={"max_events": 5})
    saved = editor.save(editor.edit(page, timeout="soon"), timeout="7s")
    assert (saved.url, saved.method, saved.batch["max_events"]) == (URL, "PUT", 5)
    assert read_headers(saved) == {"Authorization": "Bearer hush"}


def test_options_that_the_user_cannot_see_are_kept(portal, configure):
    configure(PORTAL_OPTIONS=["bearer", "policy"])
    endpoint = create()
    page = open_form(portal)
    endpoints.update(
        endpoint, headers=[{"name": "X-Team", "value": "blue"}], policy_overrides={"jitter": 0.2}
    )
    saved = portal.save(page, auth_method="bearer", bearer_token="hush", timeout="7s")
    assert read_headers(saved) == {"Authorization": "Bearer hush", "X-Team": "blue"}
    assert saved.policy_overrides == {"jitter": 0.2, "total_timeout": 7}


def test_change_during_the_request_is_not_undone(editor, monkeypatch):
    endpoint = create()
    page = open_form(editor)
    full_clean = MergingForm.full_clean

    def change_meanwhile(form):
        monkeypatch.setattr(MergingForm, "full_clean", full_clean)
        endpoints.update(endpoint, policy_overrides={"waits": [300]})
        full_clean(form)

    monkeypatch.setattr(MergingForm, "full_clean", change_meanwhile)
    page = editor.edit(page, timeout="7s")
    assert "has changed since" in page.text
    assert editor.save(page).policy_overrides == {"waits": [300], "total_timeout": 7}


def test_draft_from_an_expired_session_is_merged(portal):
    endpoint = create()
    sent = fields_of(open_form(portal).text, description="Mine")
    session = portal.client.session
    user = {key: session.pop(key) for key in list(session.keys())}
    session.save()
    assert portal.client.post(portal.url, sent).status_code == 302
    endpoints.update(endpoint, url=OTHER_URL)
    session = portal.client.session
    session.update(user)
    session.save()
    saved = portal.save()
    assert (saved.url, saved.description) == (OTHER_URL, "Mine")


def test_form_without_fingerprints_is_protected_by_its_revision(portal, settings, tmp_path):
    fields = "{{ form.url }}{{ form.description }}"
    override_templates(settings, tmp_path, {"portal/fields.html": fields})
    endpoint = create()
    assert portal.save(events="*", description="First").description == "First"
    page = open_form(portal)
    assert "initial_fingerprints" not in page.text
    endpoints.update(endpoint, description="Theirs")
    page = portal.edit(page, events="*", description="Mine")
    assert "This item has changed since you opened the page" in page.text
    assert "Discard my changes" in page.text
    assert Endpoint.objects.get().description == "Theirs"
    assert portal.save(page, events="*").description == "Mine"


@pytest.mark.parametrize("editor", ["admin"], indirect=True)
def test_admin_page_of_an_earlier_release_is_out_of_date(editor):
    create(description="Old")
    page = editor.edit(open_form(editor), initial_fingerprints="8d19ceab80b01c00", description="Mine")
    assert "This form is out of date" in page.text
    assert "This form is out of date" in editor.edit(page).text
    assert Endpoint.objects.get().description == "Old"


def test_undoing_a_change_after_the_back_button_is_not_ignored(editor):
    endpoint = create(description="Old")
    page = open_form(editor)
    editor.save(page, url=OTHER_URL)
    endpoints.update(endpoint, channels=["eu"])
    # The browser has kept the page with its input.
    editor.save(page, url=OTHER_URL, description="New")
    conflict = editor.edit(page, url=URL, description="Old")
    assert summary_links(conflict) == ["url", "description"]
    saved = editor.save(conflict)
    assert (saved.url, saved.description, saved.channels) == (URL, "Old", ["eu"])


def test_rejected_change_causes_no_conflict_after_the_back_button(editor):
    endpoint = create(description="Old")
    page = open_form(editor)
    assert summary_links(editor.edit(page, url="https://10.0.0.1/in", description="Mine")) == ["url"]
    endpoints.update(endpoint, description="Theirs")
    saved = editor.save(page, url=OTHER_URL)
    assert (saved.url, saved.description) == (OTHER_URL, "Theirs")


@pytest.mark.parametrize(
    "secret",
    [
        {"auth_method": "bearer", "bearer_token": "hush"},
        {"auth_method": "basic", "basic_username": "hush", "basic_password_is_empty": "on"},
        {"header_0_name": "X-Api-Key", "header_0_value": "hush"},
    ],
)
def test_secret_is_not_saved_for_a_host_that_the_user_has_not_seen(editor, secret):
    endpoint = create()
    page = open_form(editor)
    endpoints.update(endpoint, url=OTHER_URL)
    conflict = editor.edit(page, **secret)
    assert not Endpoint.objects.get().headers
    assert summary_links(conflict)[0] == "url"
    assert "hush" not in conflict.text
    assert fields_of(conflict.text)["url"] == OTHER_URL
    endpoints.update(endpoint, url=f"{OTHER_URL}/new")
    assert editor.save(conflict, **secret).headers


def test_secret_in_a_section_that_has_disappeared_is_not_dropped_silently(portal, configure):
    configure(PORTAL_OPTIONS=["bearer"])
    endpoint = create()
    page = open_form(portal)
    endpoints.update(endpoint, authentication={"oauth": OAUTH})
    conflict = portal.edit(page, auth_method="bearer", bearer_token="hush", description="Mine")
    assert "can no longer be set here" in conflict.text
    assert "hush" not in conflict.text
    assert Endpoint.objects.get().description == ""
    assert portal.save(conflict).description == "Mine"
    # The loss of a section that the user has left alone is no conflict.
    assert portal.save(page, channels="eu", csrfmiddlewaretoken="a").description == "Mine"
