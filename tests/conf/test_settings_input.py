"""Settings as projects write them: misspelled, read from the environment, or unset."""

import base64
import re
import tomllib
from pathlib import Path

import pytest
from celery import Celery
from django.core.checks import run_checks
from django.core.management import call_command
from django.core.management.base import SystemCheckError
from django.db import transaction

import webhooks_app
from webhooks_app import conf, create_endpoint, emit
from webhooks_app.core.addresses.ssrf import Refused, check_url
from webhooks_app.core.extras import REQUIREMENTS
from webhooks_app.core.secrets.encryption import EncryptionError
from webhooks_app.destinations.encryption import decrypt_secret
from webhooks_app.destinations.kinds import KINDS
from webhooks_app.destinations.network import get_net_options
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.models import EndpointSecret

ROOT = Path(__file__).parents[2]
NEW_KEY, OLD_KEY = (base64.b64encode(byte * 32).decode() for byte in (b"n", b"o"))


@pytest.mark.django_db
@pytest.mark.parametrize(
    "values",
    [{"DENY_HOSTS": ["*"]}, {"MASTER_KEYS": [None]}],
)
def test_emit_works_despite_a_reported_setting(settings, values):
    settings.WEBHOOKS = {**settings.WEBHOOKS, **values}
    with transaction.atomic():
        assert emit("order.paid", {}, tenant="acme").created


@pytest.mark.parametrize(
    ("entry", "host"),
    [
        (" b.example.com", "b.example.com"),
        ("\ufeffB.Example.com.\r\n", "b.example.com"),
        ("a.example.com, b.example.com", "b.example.com"),
        ("a.example.com b.example.com", "b.example.com"),
        ("*.example.com", "a.b.example.com"),
        ("https://b.example.com/", "b.example.com"),
        ("b.example.com:8443", "b.example.com"),
        ("*.bücher.de", "shop.xn--bcher-kva.de"),
        ("straße.de", "xn--strae-oqa.de"),
    ],
)
@pytest.mark.parametrize("source", ["DENY_HOSTS", "ALLOWED_HOSTS"])
def test_denied_hosts_are_blocked_in_every_usual_spelling(settings, entry, host, source):
    if source == "DENY_HOSTS":
        settings.WEBHOOKS = {**settings.WEBHOOKS, "DENY_HOSTS": [entry, ""]}
    else:
        settings.ALLOWED_HOSTS = [entry]
    with pytest.raises(Refused, match="R12"):
        check_url(f"https://{host}/x", get_net_options().rules)
    assert check_url("https://otherexample.com/x", get_net_options().rules).host == "otherexample.com"


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("MASTER_KEYS", f"{NEW_KEY}, {OLD_KEY}\n,".split(","), (b"n" * 32, b"o" * 32)),
        ("MASTER_KEYS", [NEW_KEY, None], (b"n" * 32,)),
        ("QUEUE", "poll\r", "poll"),
        ("ALLOW_HOSTS", [" billing.internal\u200b", " "], ("billing.internal",)),
        ("DENY_NETWORKS", [" 10.0.0.0/8"], ("10.0.0.0/8",)),
        ("ALERT_EMAILS", ["ops@example.com\xa0"], ("ops@example.com",)),
        ("SITE_URL", "https://www.example.com ", "https://www.example.com"),
        ("CA_BUNDLE", Path("ca.pem"), "ca.pem"),
        ("REDACT", {"order.* ": {" email": "drop "}}, {"order.*": {"email": "drop"}}),
    ],
)
def test_values_are_normalized(settings, key, value, expected):
    settings.WEBHOOKS = {key: value}
    assert getattr(conf.current(), key) == expected


@pytest.mark.django_db
def test_derived_key_is_used_only_in_development(settings):
    settings.WEBHOOKS = {"DEV_RECEIVERS": True}
    with pytest.raises(ConfigurationError, match="MASTER_KEYS"):
        create_endpoint("http://localhost:9000/", ["*"], tenant="acme")

    settings.DEBUG = True
    _, secret = create_endpoint("http://localhost:9000/", ["*"], tenant="acme")
    stored = EndpointSecret.objects.values_list("endpoint__public_id", "version", "sealed").get()
    settings.WEBHOOKS = {"MASTER_KEYS": [NEW_KEY]}
    assert decrypt_secret(*stored) == secret

    settings.DEBUG = False
    with pytest.raises(EncryptionError):
        decrypt_secret(*stored)


def test_install_commands_match_the_extras():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert extras == {name: [requirement] for name, requirement in REQUIREMENTS.items()}


def test_no_install_command_looks_for_the_package_on_pypi():
    by_name = re.compile(r"pip install (--\S+ )*\"?django-webhooks-app(?!\S* @ )")
    files = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("webhooks_app/**/*.py")]
    assert [path.name for path in files if by_name.search(path.read_text())] == []


@pytest.mark.parametrize("kind", ["sqs", "sns", "eventbridge", "kinesis", "s3"])
def test_missing_aws_client_names_the_aws_extra(settings, monkeypatch, kind):
    monkeypatch.setitem(KINDS, kind, "not_installed.Destination")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": [kind]}
    [message] = run_checks(tags=["webhooks"])
    assert "[aws]" in message.hint
    assert 'pip install "botocore' in message.hint


@pytest.mark.parametrize("setting", ["DESTINATIONS", "TOPIC_SOURCES"])
@pytest.mark.parametrize(
    ("kind", "version", "is_tested"),
    [
        ("nats", "2.14.0", False),
        ("nats", "2.15.0", True),
        ("nats", "2.17.9", True),
        ("nats", "2.18.0", False),
        ("kafka", "3.1.0", False),
        ("kafka", "3.0.12", True),
    ],
)
def test_untested_client_version_is_a_warning(settings, monkeypatch, setting, kind, version, is_tested):
    monkeypatch.setattr("importlib.metadata.version", lambda name: version)
    assert run_checks(tags=["webhooks"]) == []
    settings.WEBHOOKS = {**settings.WEBHOOKS, setting: [kind]}
    messages = run_checks(tags=["webhooks"])
    assert [message.id for message in messages] == ([] if is_tested else ["webhooks_app.W016"])
    assert all(version in message.msg and REQUIREMENTS[kind] in message.hint for message in messages)


@pytest.mark.parametrize("existing", [{}, {"CELERY_BEAT_SCHEDULE": {"own": {"task": "own", "schedule": 60}}}])
def test_documented_beat_line_schedules_expiring_tasks(existing):
    [line] = re.findall(r"^app\.conf\..*", (ROOT / "docs/howto/celery.md").read_text(), re.M)
    expected = {*existing.get("CELERY_BEAT_SCHEDULE", ()), *webhooks_app.beat_schedule()}
    app = Celery("project", set_as_current=False, fixups=[])
    app.config_from_object(type("Settings", (), existing), namespace="CELERY")
    exec(line, {"app": app, "webhooks_app": webhooks_app})
    assert set(app.conf.beat_schedule) == expected
    options = app.conf.beat_schedule["webhooks-tick"]["options"]
    assert (options["expires"], options["expire_seconds"]) == (5, 5)


@pytest.mark.django_db
def test_master_key_works_in_development_without_a_secret_key(settings):
    settings.DEBUG, settings.SECRET_KEY = True, ""
    settings.WEBHOOKS = {"DEV_RECEIVERS": True, "MASTER_KEYS": [NEW_KEY]}
    _, secret = create_endpoint("http://localhost:9000/", ["*"], tenant="acme")
    assert read_stored_secret() == secret


@pytest.mark.django_db
def test_derived_key_follows_secret_key_fallbacks(settings):
    settings.DEBUG, settings.WEBHOOKS = True, {"DEV_RECEIVERS": True}
    _, secret = create_endpoint("http://localhost:9000/", ["*"], tenant="acme")
    settings.SECRET_KEY, settings.SECRET_KEY_FALLBACKS = "rotated", [settings.SECRET_KEY, "rotated"]
    assert read_stored_secret() == secret


def read_stored_secret():
    return decrypt_secret(
        *EndpointSecret.objects.values_list("endpoint__public_id", "version", "sealed").get()
    )


@pytest.mark.django_db
@pytest.mark.parametrize(("command", "options"), [("check", {}), ("migrate", {"skip_checks": False})])
@pytest.mark.parametrize(
    "key",
    [
        *("IMPLICIT_MODEL_EVENTS", "KEEP_LATEST_RESPONSE", "PIN_SNAPSHOT_ENDPOINTS", "PIN_TO_CORE"),
        *("POLICY_PROTOCOLS", "SLOW_QUEUE_NAME", "SUBJECTS_AS_OWNERS"),
    ],
)
def test_removed_setting_stops_the_command_and_points_to_the_changelog(configure, command, options, key):
    configure(**{key: False})
    with pytest.raises(SystemCheckError, match=rf'(?s)"{key}"] is not a setting.*changelog') as error:
        call_command(command, **options)
    assert [
        name for name in conf.Settings.__annotations__ if re.search(rf"\b{name}\b", str(error.value))
    ] == []
    assert f"`{key}`" in (ROOT / "CHANGELOG.md").read_text("utf-8")


@pytest.mark.parametrize(
    ("key", "name"),
    [("MASTER_KEY", "MASTER_KEYS"), ("redact", "REDACT"), ("RETENSION_DAYS", "RETENTION_DAYS")],
)
def test_misspelled_setting_gets_a_suggestion(configure, key, name):
    configure(**{key: None})
    assert any(f"Did you mean {name}?" in message.hint for message in run_checks(tags=["webhooks"]))


@pytest.mark.parametrize("name", ["API_VERSION", "NODE_NAME", "QUEUE_NAME", "BULK_QUEUE_NAME"])
@pytest.mark.parametrize("value", [" ", "\n", "\u200b"])
def test_blank_name_is_an_error(configure, name, value):
    configure(**{name: value})
    assert [problem.key for problem in conf.load()[1]] == [name]
