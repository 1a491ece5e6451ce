"""The names and values in the reference pages match the code."""

import ast
import inspect
import re
from collections.abc import Collection
from dataclasses import fields
from pathlib import Path

import pytest
from django.core.management import get_commands, load_command_class
from django.dispatch import Signal

import webhooks_app
from webhooks_app import conf, emit, signals
from webhooks_app.api.schema import document
from webhooks_app.conf import Settings
from webhooks_app.core.formats import FORMATS
from webhooks_app.core.matching.subscriptions import OPERATIONAL_TYPES
from webhooks_app.core.signing import SCHEMES
from webhooks_app.exceptions import EmitError
from webhooks_app.pipeline.reporting import announce

ROOT = Path(__file__).parents[2]
REFERENCE = ROOT / "docs" / "reference"


def table(page: str) -> list[list[str]]:
    """Return the cells of every table row on a page, including the header rows."""
    lines = re.sub(r"\\\|", "¦", (REFERENCE / page).read_text("utf-8")).splitlines()
    rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines if line.startswith("|")]
    return [row for row in rows if not set(row[0]) <= set("-: ")]


def test_every_setting_is_documented_with_its_default(settings):
    text = (REFERENCE / "settings.md").read_text("utf-8")
    documented = dict(re.findall(r"(?s)### `(\w+)`\s+Type:.*?Default:\s`(.*?)`", text))
    assert documented.keys() == {field.name for field in fields(Settings)}
    # A project that copies every documented default must get the same settings as one that sets nothing.
    settings.WEBHOOKS = {name: ast.literal_eval(literal) for name, literal in documented.items()}
    assert conf.current() == Settings()


@pytest.mark.parametrize(("heading", "known"), [("Signatures", SCHEMES), ("Payload formats", FORMATS)])
def test_schemes_and_formats(heading: str, known: Collection[str]):
    text = (REFERENCE / "wire.md").read_text("utf-8")
    section = text.partition(f"\n## {heading}\n")[2].partition("\n#")[0]
    assert re.findall(r"(?m)^\| `(.+?)` \|", section) == list(known)


def test_commands_and_their_options():
    text = (REFERENCE / "commands.md").read_text("utf-8")
    ours = {name for name, app in get_commands().items() if app == "webhooks_app"}
    named = set(re.findall(r"\bwebhooks_[a-z_]+\b", text)) - {"webhooks_demo", "webhooks_app"}
    assert named == ours
    for name, arguments in re.findall(r"`(webhooks_[a-z_]+) ([^`]+)`", text):
        if name == "webhooks_demo":
            continue
        usage = load_command_class("webhooks_app", name).create_parser("manage.py", name).format_help()
        for option in re.findall(r"--[a-z-]+", arguments):
            assert option in usage or name == "webhooks_apikey", (name, option)


def test_paths_of_the_api():
    named: set[tuple[str, str]] = set()
    for cells in table("api.md"):
        if not cells[0].startswith("`v1/"):
            continue
        first, *more = re.findall("`([^`]+)`", cells[0])
        paths = [first, *(first.rpartition("/")[0] + other for other in more)]
        named |= {
            (method, path) for path in paths for method in re.findall("GET|POST|PATCH|DELETE", cells[1])
        }
    methods = {"get", "post", "patch", "delete"}
    real = {
        (method.upper(), path.lstrip("/"))
        for path, operations in document()["paths"].items()
        for method in operations
        if method in methods
    }
    assert named == real


def test_every_signal_is_documented():
    documented = {row[0].strip("`") for row in table("signals.md") if len(row) == 3 and row[0][0] == "`"}
    assert documented == {name for name, value in vars(signals).items() if isinstance(value, Signal)}


def test_signals_and_their_arguments():
    rows = {row[0].strip("`"): row for row in table("signals.md")}
    ours = {name for name, value in vars(signals).items() if isinstance(value, Signal)}
    source = inspect.getsource(announce)
    for signal, more in announce._SIGNALS.values():
        name = next(name for name in ours if getattr(signals, name) is signal)
        assert set(rows[name][2].strip("`").split()) == {"endpoint_id", "reason", *more}
    for name in ("attempt_recorded", "delivery_ended"):
        call = re.search(rf"{name}\.send_robust\((.*?)\)\n", source, re.DOTALL)
        assert call
        sent = set(re.findall(r"(\w+)=", call[1])) - {"sender"}
        assert set(rows[name][2].strip("`").split()) == sent


def test_every_operational_event_is_documented():
    documented = {row[0].strip("`") for row in table("signals.md") if row[0].startswith("`webhook.")}
    assert documented == OPERATIONAL_TYPES


def test_loggers():
    text = (REFERENCE / "signals.md").read_text("utf-8")
    sources = (ROOT / "webhooks_app").rglob("*.py")
    used = {
        name for path in sources for name in re.findall(r'getLogger\("(webhooks_app[^"]*)"', path.read_text())
    }
    assert used == set(re.findall(r"`(webhooks_app\.(?!signals)\w+)`", text))


def test_emit():
    """The page documents every argument and exception of `emit()`."""
    text = (REFERENCE / "emit.md").read_text("utf-8")
    named = {row[0].strip("`") for row in table("emit.md") if row[0].startswith("`")}
    assert set(inspect.signature(emit).parameters) <= named
    errors = {each.__name__ for each in (*EmitError.__subclasses__(), *_find_subclasses(EmitError))}
    assert errors <= set(re.findall(r"`(\w+)`", text))


def test_actor():
    """Every field is documented except `request_id`, which the API sets."""
    named = {name for row in table("../howto/own-users.md") for name in re.findall("`([a-z_]+)`", row[0])}
    assert {field.name for field in fields(webhooks_app.Actor)} - {"request_id"} <= named


def _find_subclasses(kind: type[Exception]) -> set[type[Exception]]:
    return {each for child in kind.__subclasses__() for each in (child, *_find_subclasses(child))}
