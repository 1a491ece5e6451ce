"""Which code the Security page shows. `tests/customers/verification` runs that code."""

import os
import re
import subprocess
from html import unescape

import pytest
from standardwebhooks import Webhook

from tests.support.pages import rows
from tests.support.pages.stacks import read_stacks
from webhooks_app.core.signing import SCHEMES
from webhooks_app.portal import guide

from .editing import URL, create, portal, receiver, sent_headers
from .layouts import override_templates

__all__ = ["portal", "receiver"]

PAGE = "/portal/security/"
FRAMEWORKS = [
    *("Django", "Flask", "FastAPI", "Express", "Next.js"),
    *("Go", "Spring Boot", "PHP", "Rails", "ASP.NET Core"),
]


def read_titles(page, framework):
    return [title for title, _ in read_stacks(page)[framework]]


def read_schemes(page):
    return set(re.findall(r"<h3>[^<]*\((\S+)\)</h3>", page))


def test_every_framework_has_a_handler_before_there_is_an_endpoint(portal):
    page = portal.client.get(PAGE).text
    stacks = read_stacks(page)
    assert list(stacks) == [*FRAMEWORKS, "Other"]
    for framework in FRAMEWORKS:
        assert sum("Skip duplicates here" in code for _, code in stacks[framework]) == 1
    assert page.count('id="verify"') == page.count('id="signature-problems"') == 1
    assert 'name="endpoint"' not in page


def test_endpoint_selects_its_scheme_key_and_batches(portal):
    shared = create(signing=["sha256"], batch={"max_events": 10})
    public = create(signing=["v1a"])
    key = public.secrets.get().public_key
    for endpoint, schemes in ((None, {"sha256", "v1a"}), (shared, {"sha256"}), (public, {"v1a"})):
        page = portal.client.get(PAGE, {"endpoint": endpoint.public_id if endpoint else ""}).text
        assert read_schemes(page) == schemes
        assert (key in page) == (endpoint is not shared)
        assert ("<h3>Batches<" in page) == (endpoint is not public)
        assert re.findall(r'<option value="(\w+)" selected', page) == (
            [endpoint.public_id] if endpoint else []
        )


def test_endpoint_id_follows_the_key_that_needs_it(portal):
    older = create(signing=["v1a"])
    newer = create(signing=["v1", "v2a"])
    newer_key, older_key = (each.secrets.get(public_key__isnull=False).public_key for each in (newer, older))
    shown = re.findall(r">(wh\w+_\S+)</pre>", portal.client.get(PAGE).text)
    assert shown == [newer_key, newer.public_id, older_key]


def test_selected_endpoint_is_listed_even_if_it_is_old(portal, monkeypatch):
    monkeypatch.setattr(guide, "MAX_ENDPOINTS_LISTED", 1)
    old = create()
    create()
    assert f'value="{old.public_id}" selected' in portal.client.get(PAGE, {"endpoint": old.public_id}).text


def test_unknown_or_foreign_endpoint_is_ignored(portal):
    create(signing=["sha256"])
    foreign = rows.endpoint(url=URL, tenant_id="other", signing=["v1a"])
    expected = portal.client.get(PAGE).text.partition("<h1")[2]
    for value in (foreign.public_id, "whk_missing", "\0", "<b>", "x" * 5000):
        assert portal.client.get(PAGE, {"endpoint": value}).text.partition("<h1")[2] == expected


def test_framework_without_a_function_is_not_offered(portal):
    create(signing=["v1a"])
    assert list(read_stacks(portal.client.get(PAGE).text)) == FRAMEWORKS[:-1]
    create(signing=["v1"])
    page = portal.client.get(PAGE).text
    assert list(read_stacks(page)) == [*FRAMEWORKS, "Other"]
    assert page.count("Contact support for instructions") == 1


@pytest.mark.parametrize(
    ("signing", "is_shown"), [(["v1"], False), (["v1a"], False), (["v1", "sha256"], True)]
)
def test_plain_text_cause_is_shown_only_if_the_secret_can_be_text(portal, signing, is_shown):
    create(signing=["django-webhook"])
    page = portal.client.get(PAGE, {"endpoint": create(signing=signing).public_id}).text
    assert ("The secret is plain text" in page) is is_shown


def test_every_line_fits_the_page(portal):
    create(signing=list(SCHEMES), batch={"max_events": 10})
    blocks = [code for stack in read_stacks(portal.client.get(PAGE).text).values() for _, code in stack]
    assert [line for code in blocks for line in code.expandtabs(4).splitlines() if len(line) > 110] == []


@pytest.mark.parametrize(
    ("template", "titles"),
    [
        ("# Install: pip install mine\ndef verify(request, secret): ...", ["Install", "Verify"]),
        (
            "# File: webhook_signature.py\ndef verify(body, headers, secret): ...",
            ["webhook_signature.py", "webhook_handler.py", "Add to urls.py"],
        ),
    ],
)
def test_own_function_gets_a_handler_only_if_it_names_its_file(portal, settings, tmp_path, template, titles):
    override_templates(settings, tmp_path, {"verification/v1.py.txt": template})
    assert read_titles(portal.client.get(PAGE).text, "Django") == titles


def test_copy_of_the_former_list_of_samples_still_works(portal, settings, tmp_path):
    copy = """{% for label, snippets in samples.items %}{{ label }}
        {% for language, sample in snippets.items %}
          {{ language }}|{{ sample.install_command }}|{{ sample.code|force_escape }}
        {% endfor %}{% endfor %}"""
    override_templates(settings, tmp_path, {"portal/samples.html": copy})
    for page in (portal.client.get(PAGE).text, portal.add().text):
        assert "Standard Webhooks with a shared secret (v1)" in page
        assert "Python|pip install standardwebhooks|from standardwebhooks import" in page


@pytest.mark.real_clock
def test_command_converts_a_plain_text_secret_for_the_official_library(portal, receiver):
    secret = "-n a plain \\n secret, ü $1 %s " * 4 + "."
    rows.endpoint(url=receiver.url("acme"), signing=["v1", "sha256"], secret=secret)
    causes = portal.client.get(PAGE).text.partition('id="signature-problems"')[2]
    command = unescape(re.search("<pre[^>]*>(.*?)</pre>", causes)[1])
    environment = {**os.environ, "WEBHOOK_SECRET": secret}
    [converted] = subprocess.check_output(["sh", "-c", command], env=environment, text=True).splitlines()
    headers = sent_headers(receiver)
    assert Webhook(converted).verify(receiver.at("acme")[-1].body, headers)["type"]
