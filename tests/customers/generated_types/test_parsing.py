"""Every body of the grid parses in the generated types, and keeps its values."""

import html
import re
import shlex
from contextlib import suppress
from datetime import datetime

import pytest
from django.urls import reverse

from tests.api.generated_clients.building import JAR_IN_MANUAL, read_command
from tests.customers.generated_types import languages
from tests.support.api.client import ROOT
from tests.support.schema_grid.validation import name_class, select_typed_value

pytestmark = pytest.mark.long

# Each language's programs, and the function that parses with its types.
LANGUAGES = {
    "TypeScript": (["npx"], languages.parse_typescript),
    "Python": ([], languages.parse_python),
    "Go": (["javac", "mvn", "go"], languages.parse_go),
    "Java": (["javac", "mvn"], languages.parse_java),
}
# One of each kind of class that the manual's commands generated from the document of release 0.12.0.
RELEASED_CLASSES = (
    "PlainDataclassPostRequest",
    "PlainDataclassPostRequestData",
    "PlainDataclassPostRequestDataLinesInner",
    "PlainDataclassPostRequestDataRecipient",
    "PersonalDrfPostRequestDataCustomer",
    "EventDataPlainDrfPerson",
    "EventDataRedactedDrfPerson",
    "EventDataUnusualDataclassFolder",
    "OrderModel",
    "WebhookWarningPostRequestData",
)
# A limit that the manual states.
NULL_ITEMS_IN_GO = [
    "UnusualDataclassPostRequest: /data/scores: None became 0",
    "UnusualJsonPostRequest: /data/scores: None became 0",
]
COMMAND = re.compile(r'<details name="generator".*?<summary>(.*?)</summary>.*?<pre[^>]*>(.*?)</pre>', re.S)


def read_page(client):
    """Return the page's command for each language, and the URL of its document."""
    page = client.get(reverse("webhooks_portal:events")).text
    commands = {language: html.unescape(command) for language, command in COMMAND.findall(page)}
    assert commands.keys() == LANGUAGES.keys()
    return commands, re.search(r'href="([^"]*)"[^>]*>\s*Download ', page)[1]


def find_lost_values(sent, parsed, path=""):
    """Yield the paths at which a value has not survived parsing. A null can become a missing property."""
    if isinstance(sent, dict) and isinstance(parsed, dict):
        for name, value in sent.items():
            yield from find_lost_values(value, parsed.get(name), f"{path}/{name}")
    elif isinstance(sent, list) and isinstance(parsed, list) and len(sent) == len(parsed):
        for sent_item, parsed_item in zip(sent, parsed, strict=True):
            yield from find_lost_values(sent_item, parsed_item, path)
    elif read_time(sent) != read_time(parsed):
        yield f"{path}: {sent!r} became {parsed!r}"


def read_time(value):
    with suppress(TypeError, ValueError):
        return datetime.fromisoformat(value)
    return value


def find_failures(parse, directory, cases):
    failures = set()
    for (name, value), result in zip(cases, parse(directory, cases), strict=True):
        problems = [result["error"]] if "error" in result else find_lost_values(value, result["value"])
        failures.update(f"{name}: {problem}" for problem in problems)
    return sorted(failures)


@pytest.mark.parametrize("language", LANGUAGES)
def test_types_from_the_portals_command_parse_every_body(language, bodies, visitor, tmp_path):
    programs, parse = LANGUAGES[language]
    languages.require(*programs)
    if language == "Python":
        languages.install_pipx()
    client = visitor("jo@acme")
    commands, url = read_page(client)
    document = client.get(url)
    (tmp_path / re.search('filename="(.*)"', document["Content-Disposition"])[1]).write_bytes(
        document.content
    )

    languages.run(commands[language], tmp_path)

    assert find_failures(parse, tmp_path, [select_typed_value(body) for body in bodies]) == []


@pytest.mark.parametrize("language", ["Go", "Java"])
def test_api_client_from_the_manuals_command_parses_envelopes(language, bodies, visitor, tmp_path):
    programs, parse = LANGUAGES[language]
    languages.require(*programs)
    client = visitor("jo@acme")
    commands, _ = read_page(client)
    languages.run(commands[language].partition("&&")[0], tmp_path)
    (jar,) = tmp_path.glob("*.jar")
    jar.rename(tmp_path / JAR_IN_MANUAL)
    (tmp_path / "openapi.json").write_bytes(client.get(f"{ROOT}/openapi.json").content)

    languages.run(shlex.join(read_command(language.lower())), tmp_path)

    # The manual refers to the portal's document for earlier versions and for unions of objects.
    cases = [
        (name_class(body.type, None, "PostRequest"), body.content)
        for body in bodies
        if body.format == "envelope" and body.version is None and not body.type.startswith("union.")
    ]
    failures = find_failures(parse, tmp_path, cases)
    assert failures == (NULL_ITEMS_IN_GO if language == "Go" else [])
    files = {path.stem.removeprefix("model_").replace("_", "").lower() for path in tmp_path.rglob("*.*")}
    assert [name for name in RELEASED_CLASSES if name.lower() not in files] == []
