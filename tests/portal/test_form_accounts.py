"""A form is saved only to the account that it was shown for, in any session of that account."""

import hashlib

import pytest
from django.contrib.auth.models import User
from django.middleware.csrf import get_token
from django.test import Client, RequestFactory
from django.utils import timezone

from tests.support.api import rows
from tests.support.pages import organizations
from tests.support.pages.portal import paths
from webhooks_app import create_portal_link
from webhooks_app.models import ApiKey, Endpoint

from .browsing import open_form, read_forms

ADD = "/current/portal/add/"
INPUT = {"url": "https://x.hooks.test/alpha", "description": "Order sync", "events": "*"}


@pytest.fixture(autouse=True)
def _project(settings):
    settings.ROOT_URLCONF = tuple(organizations.urlpatterns[1:])
    settings.WEBHOOKS = {**settings.WEBHOOKS, **organizations.SETTINGS}


@pytest.fixture
def client():
    return Client(enforce_csrf_checks=True, headers={"Origin": "http://testserver"})


def log_in(client, slug, username="jo"):
    """Start a new Django session, with a new CSRF secret as after any login."""
    client.force_login(User.objects.get_or_create(username=username)[0])
    client.get(f"/switch/{slug}/")
    request = RequestFactory().get("/")
    get_token(request)
    client.cookies["csrftoken"] = request.META["CSRF_COOKIE"]


def switch(client, slug):
    client.get(f"/switch/{slug}/")


def open_link(client, slug):
    client.get(create_portal_link(f"t-{slug}", permissions=["webhooks:manage"]).url)


def list_owners():
    return list(Endpoint.objects.values_list("tenant_id", flat=True))


@pytest.mark.parametrize(
    ("enter", "change", "slug"),
    [
        (log_in, switch, "delta"),
        (log_in, switch, "beta"),
        (log_in, switch, "gamma"),
        (log_in, log_in, "delta"),
        (open_link, open_link, "delta"),
        (open_link, log_in, "delta"),
    ],
)
def test_form_is_rejected_until_its_account_returns(client, enter, change, slug):
    enter(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    change(client, slug)
    rejected = client.post(ADD, form)
    assert rejected.status_code == 403
    assert "Nothing was saved" in rejected.text
    assert {INPUT["url"], "Order sync"} <= set(rejected.context["unsaved_input"])
    assert form["webhooks_account"] not in rejected.text
    assert list_owners() == []

    change(client, "alpha")
    assert client.post(ADD, form).status_code == 200
    assert list_owners() == ["t-alpha"]
    assert "Order sync" not in client.get(ADD).text


@pytest.mark.parametrize(
    ("enter", "change", "slug"),
    [
        (log_in, switch, "delta"),
        (log_in, switch, "gamma"),
        (log_in, log_in, "delta"),
        (open_link, open_link, "delta"),
    ],
)
def test_rejected_form_is_filled_in_again_for_its_account(client, enter, change, slug):
    enter(client, "alpha")
    typed = {**INPUT, "format": "cloudevents", "auth_method": "bearer", "bearer_token": "hunter2"}
    form = open_form(client, ADD, **typed)
    change(client, slug)
    rejected = client.post(ADD, form)
    assert "your input is restored" in rejected.text
    assert "hunter2" not in rejected.text
    assert "Order sync" not in client.get(ADD).text

    change(client, "alpha")
    restored = open_form(client, ADD)
    assert {name: restored[name] for name in typed} == {**typed, "bearer_token": ""}


@pytest.mark.parametrize("enter", [log_in, open_link])
def test_another_site_cannot_fill_in_a_form(client, enter):
    enter(client, "alpha")
    form = open_form(client, ADD, **INPUT, csrfmiddlewaretoken="0" * 64)
    enter(client, "delta")
    client.post(ADD, form, headers={"Origin": "https://other.example"})
    enter(client, "alpha")
    assert "Order sync" not in client.get(ADD).text


@pytest.mark.parametrize(
    ("page", "values"),
    [
        ("recover/", {"since": "2026-10-01T12:00:00+00:00", "expected": "24"}),
        ("secret/", {"overlap": "24", "keep_secret": "on"}),
        ("settings/", {"retarget_pending": "on"}),
    ],
)
def test_buttons_and_checkboxes_are_not_shown_for_copying(client, page, values):
    log_in(client, "alpha")
    form = open_form(client, ADD)
    marks = {name: form[name] for name in ("csrfmiddlewaretoken", "webhooks_account")}
    switch(client, "delta")
    rejected = client.post(f"/current/portal/whk_1/{page}", marks | values)
    assert "Nothing was saved" in rejected.text
    assert rejected.context["unsaved_input"] == []


@pytest.mark.parametrize("has_middleware", [True, False])
@pytest.mark.parametrize("enter", [log_in, open_link])
def test_form_is_accepted_once_after_a_renewal(client, settings, enter, has_middleware):
    if not has_middleware:
        settings.MIDDLEWARE = [name for name in settings.MIDDLEWARE if "Csrf" not in name]
    enter(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    for _ in range(2):
        ApiKey.objects.update(expires_at=timezone.now())
        enter(client, "alpha")
        client.post(ADD, form)
        assert list_owners() == ["t-alpha"]


@pytest.mark.parametrize("enter", [log_in, open_link])
def test_renewal_does_not_weaken_the_csrf_check(client, enter):
    enter(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    colleague = Client()
    enter(colleague, "alpha", *(["kim"] if enter is log_in else []))
    colleagues_form = open_form(colleague, ADD, **INPUT)
    enter(client, "alpha")
    other_site = {"Origin": "https://other.example", "Sec-Fetch-Site": "cross-site"}
    assert client.post(ADD, form, headers=other_site).status_code == 403
    assert client.post(ADD, colleagues_form).status_code == 403
    for token in ("", "0" * 64, "Z" * 64, "é"):
        assert client.post(ADD, {**form, "csrfmiddlewaretoken": token}).status_code == 403
    assert list_owners() == []


def test_link_for_the_test_environment_is_another_account(client):
    open_link(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    client.get(create_portal_link("t-alpha", permissions=["webhooks:manage"], environment="test").url)
    assert client.post(ADD, form).status_code == 403


@pytest.mark.parametrize(("slug", "is_restored"), [("alpha", True), ("delta", False)])
def test_input_from_before_a_login_is_restored_only_for_its_account(client, slug, is_restored):
    log_in(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    del client.cookies["sessionid"]
    assert client.post(ADD, form).status_code == 302
    log_in(client, slug)
    assert ("Order sync" in client.get(ADD).text) is is_restored


@pytest.mark.slow
def test_every_form_names_its_account(client):
    log_in(client, "alpha")
    urls = [f"/current{url}" for url in paths(rows.endpoint("t-alpha")).values()]
    forms = [form for url in urls for form in read_forms(client.get(url).text, url) if form.method == "post"]
    assert len(forms) > 10
    switch(client, "delta")
    for form in forms:
        assert "Nothing was saved" in client.post(form.url, form.values).text, form.url


@pytest.mark.parametrize(
    "token", ["{% csrf_token %}", "<input value='{{ csrf_token }}' name='csrfmiddlewaretoken' type=hidden />"]
)
def test_copied_template_is_protected(client, settings, tmp_path, token):
    folder = tmp_path / "webhooks_app" / "portal"
    folder.mkdir(parents=True)
    (folder / "add.html").write_text(f'<form method="post">{token}<button>Add</button></form>')
    settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": [tmp_path]}]
    log_in(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    switch(client, "delta")
    assert client.post(ADD, form).status_code == 403
    switch(client, "alpha")
    client.post(ADD, form)
    assert list_owners() == ["t-alpha"]


def test_form_of_an_earlier_release_is_accepted(client):
    log_in(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    del form["webhooks_account"]
    client.post(ADD, form)
    assert list_owners() == ["t-alpha"]


def get_released_token(client):
    """Return the CSRF token that a process of version 0.5.0 shows and expects in a link session."""
    return hashlib.sha256(f"form:{client.cookies['webhooks_portal'].value}".encode()).hexdigest()


def test_link_forms_work_across_releases(client):
    open_link(client, "alpha")
    assert open_form(client, ADD)["csrfmiddlewaretoken"] == get_released_token(client)
    client.post(ADD, {**INPUT, "csrfmiddlewaretoken": get_released_token(client)})
    assert list_owners() == ["t-alpha"]


def test_link_form_of_an_earlier_release_is_not_saved_to_the_account_of_a_login(client):
    open_link(client, "alpha")
    client.cookies["webhooks_portal"] = ".".join(client.cookies["webhooks_portal"].value.split(".")[:3])
    log_in(client, "delta")
    assert client.post(ADD, {**INPUT, "csrfmiddlewaretoken": get_released_token(client)}).status_code == 403
    assert list_owners() == []


def test_form_of_the_current_link_session_is_accepted_from_a_sandboxed_frame(client):
    open_link(client, "alpha")
    headers = {"Origin": "null", "Sec-Fetch-Site": "cross-site"}
    client.post(ADD, open_form(client, ADD, **INPUT), headers=headers)
    assert list_owners() == ["t-alpha"]


def test_link_form_is_accepted_after_a_login_to_its_account(client):
    open_link(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    log_in(client, "alpha")
    client.post(ADD, form)
    assert list_owners() == ["t-alpha"]


def test_form_is_accepted_after_a_login_if_the_csrf_secret_is_in_the_session(client, settings):
    settings.CSRF_USE_SESSIONS = True
    log_in(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    client.logout()
    log_in(client, "alpha")
    client.get(ADD)  # Unlike a login view, `force_login()` does not store a CSRF secret.
    client.post(ADD, form)
    assert list_owners() == ["t-alpha"]


@pytest.mark.parametrize("enter", [log_in, open_link])
def test_mark_cannot_be_moved_to_another_account(client, enter):
    enter(client, "alpha")
    form = open_form(client, ADD, **INPUT)
    enter(client, "delta")
    digest = open_form(client, ADD)["webhooks_account"].partition(".")[0]
    form["webhooks_account"] = f"{digest}.{form['webhooks_account'].partition('.')[2]}"
    assert client.post(ADD, form).status_code == 403
