"""A customer chooses a destination type, without JavaScript."""

import re
from html import unescape

import pytest

from tests.support.brokers.pubsub import make_key_file
from tests.support.pages.admin import fields_of
from webhooks_app import endpoints
from webhooks_app.destinations import Broker
from webhooks_app.destinations.aws_services import SQS
from webhooks_app.destinations.encryption import decrypt_credential
from webhooks_app.destinations.kinds import KINDS
from webhooks_app.models import Endpoint
from webhooks_app.portal.destination_types import get_destination_types

from .editing import URL, Editor, editor, portal, summary_links
from .layouts import override_templates

__all__ = ["editor", "portal"]

ADD = "/portal/add/"
ARN = "arn:aws:sqs:eu-west-1:123456789012:orders"
QUEUE = "sqs.eu-west-1.amazonaws.com/123456789012/orders"
ROLE = "arn:aws:iam::123456789012:role/events"
LOGIN = {"username": "shop", "password": "hush-hush"}
CREDENTIALS = {"username", "password", "role_arn", "auth_method", "client_certificate"}


class Lines(Broker):
    kind = "lines"
    ports = {"lines+tls": 7443}


class OwnQueue(SQS):
    pass


@pytest.fixture(autouse=True)
def _enable_types(portal, configure):
    hosts = ("*.amazonaws.com", "*.googleapis.com", "*.example.com", "*.hooks.test", "*.slack.com", "minio")
    configure(
        DESTINATIONS=[*KINDS, f"{__name__}.Lines"],
        STATIC_HOSTS=dict.fromkeys(hosts, ("127.0.0.1",)),
        AWS_PRINCIPAL_ARN="arn:aws:iam::111111111111:role/sender",
        PULL_ENDPOINTS=True,
    )


def submit(portal, page, **values):
    return portal.client.post(ADD, fields_of(page.text, **values))


def add(portal, kind, **values):
    return submit(portal, portal.client.get(ADD, {"kind": kind}), events_typed="order.*", **values)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "memory"])
def test_error_shows_an_example_that_works(portal, kind):
    page = add(portal, kind, url="orders")
    example = page.text.partition("(Example: ")[2].partition(")")[0]
    login = {"password": make_key_file()} if kind == "pubsub" else LOGIN
    created = submit(portal, page, url=example, header_0_name="X-Team", header_0_value="a", **login)
    endpoint = Endpoint.objects.get()
    assert (endpoint.kind, len(endpoint.headers)) == (kind, 1)
    assert f"Events will be sent to {endpoint.url}" in unescape(created.text)
    assert portal.save().revision == endpoint.revision


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("unknown", {"auth_method", "client_certificate"}),
        ("pubsub", {"password"}),
        ("sqs", {"username", "password", "role_arn"}),
        ("kafka", {"username", "password", "client_certificate"}),
    ],
)
def test_only_the_types_credentials_are_shown(portal, kind, expected):
    assert fields_of(portal.client.get(ADD, {"kind": kind}).text).keys() & CREDENTIALS == expected


@pytest.mark.parametrize(
    ("kind", "url", "message"),
    [
        ("pubsub", "pubsub://my-project/orders", "This is not an address for Google Pub/Sub."),
        ("sqs", "sqs://orders", "This is not an address for Amazon SQS."),
        ("s3", "https://hooks.slack.com/services/T0/B0/hush", "This is not an address for Amazon S3."),
        ("s3", "arn:aws:s3:::events", "such as ?region=eu-west-1"),
        ("kafka", "kafka:9092/orders", "local or reserved name; contact the administrator"),
    ],
)
def test_error_names_the_cause_and_the_format(portal, kind, url, message):
    assert f"{message} (Example: " in " ".join(add(portal, kind, url=url, check="1").text.split())


@pytest.mark.parametrize(
    "values",
    [
        {"role_arn": ROLE, **LOGIN},
        {"role_arn": "events"},
        {"role_arn": ROLE.replace("aws", "aws-cn")},
        {"role_arn": ROLE.replace("123456789012", "111111111111")},
    ],
)
def test_role_errors_are_translated(portal, monkeypatch, values):
    monkeypatch.setattr("webhooks_app.pages.texts.gettext", lambda text: "Translated")
    assert add(portal, "sqs", url=ARN, **values).context["form"].errors == {"role_arn": ["Translated"]}


def test_check_shows_the_url_and_saving_requires_credentials(portal):
    page = add(portal, "sqs", url=ARN, check="1")
    assert f"sqs://{QUEUE}" in page.text
    assert not summary_links(page)
    assert summary_links(submit(portal, page)) == ["username", "password"]
    submit(portal, page, role_arn=ROLE)
    assert Endpoint.objects.get().authentication["role_arn"] == ROLE


@pytest.mark.parametrize(("prefix", "username"), [("shop:", "shop"), (":", None), ("", None)])
def test_credentials_move_out_of_the_address(portal, prefix, username):
    url = f"rediss://{prefix}hush%2Fhush@redis.example.com:6379/0"
    rejected = add(portal, "redis", url=url)
    assert summary_links(rejected) == ["url", "password"]
    assert "hush" not in rejected.text
    add(portal, "redis", url=f"{url}/orders")
    endpoint = Endpoint.objects.get()
    login = endpoint.authentication["login"]
    assert (endpoint.url, login["username"]) == ("rediss://redis.example.com:6379/orders", username)
    assert decrypt_credential(endpoint.public_id, "password", login["sealed"]) == "hush/hush"


@pytest.mark.parametrize(
    ("prefix", "typed"),
    [("shop:****", {"password": "hush-hush"}), (":hush-hush", {"username": "shop"}), ("user:pass", LOGIN)],
)
def test_address_completes_the_typed_login(portal, prefix, typed):
    add(portal, "redis", url=f"rediss://{prefix}@redis.example.com/orders", **typed)
    endpoint = Endpoint.objects.get()
    login = endpoint.authentication["login"]
    assert login["username"] == "shop"
    assert decrypt_credential(endpoint.public_id, "password", login["sealed"]) == "hush-hush"


def test_username_in_the_address_is_not_dropped(portal):
    page = add(portal, "rabbitmq", url="amqps://shop@a.example.com/?queue=orders", password="hush")
    assert "must not contain a username" in page.text


@pytest.mark.parametrize(
    ("kind", "url"),
    [
        ("redis", "default:hush@a.example.com:6379/orders"),
        ("redis", "a.example.com:6380,password=hush,ssl=True"),
        ("nats", "tls://shop:hush@a.example.com,tls://shop:hush@b.example.com/orders"),
        ("kafka", "Endpoint=sb://a.example.com/;SharedAccessKeyName=send;SharedAccessKey=hush"),
    ],
)
def test_connection_string_is_not_displayed_again(portal, kind, url):
    page = add(portal, kind, url=url)
    assert "url" in summary_links(page)
    assert "hush" not in page.text
    assert "hush" not in submit(portal, page, url=url, switch_to="url").text


def test_switching_keeps_the_input_except_secrets(portal):
    page = add(portal, "kafka", url=ARN, description="Orders", switch_to="sqs", **LOGIN)
    expected = {"kind": "sqs", "url": ARN, "description": "Orders", "password": ""}
    assert fields_of(page.text).items() >= expected.items()
    page = submit(portal, page, switch_to="url")
    assert "username" not in fields_of(page.text)
    submit(portal, submit(portal, page, switch_to="pull"))
    assert Endpoint.objects.get().pull


@pytest.mark.parametrize(("url", "login"), [(f"https://{QUEUE}", {}), (f"sqs://{QUEUE}", LOGIN)])
def test_post_without_a_type_is_not_converted(portal, url, login):
    values = fields_of(portal.client.get(ADD).text, url=url, events_typed="order.*", **login)
    del values["kind"]
    portal.client.post(f"{ADD}?kind=sqs", values)
    assert Endpoint.objects.get().url == url


def test_settings_accept_an_address_or_another_types_url(portal):
    add(portal, "sqs", url=ARN, **LOGIN)
    assert "sqs:SendMessage" in portal.client.get(portal.url).text
    assert portal.save(url=f"{ARN}-2").url == f"sqs://{QUEUE}-2"
    assert portal.save(url=f"https://{QUEUE}").url == f"sqs://{QUEUE}"
    assert portal.save(url="s3://minio.example.com/events", **LOGIN).kind == "s3"
    assert portal.save(url="s3://minio.example.com/other").url == "s3://minio.example.com/other"
    for url in ("s3://new.example.com/events", "s3://minio/events?region=us-east-1"):
        assert portal.save(url=url, **LOGIN).url == url
    assert "only be used with a message broker" in portal.edit(url="https://a.hooks.test/hooks", **LOGIN).text
    assert portal.save(url=URL, remove_login="on").url == URL


def test_own_type_needs_no_new_attributes(portal):
    page = submit(portal, portal.client.get(ADD), switch_to="lines+tls")
    assert "Example: lines+tls://" in page.text
    submit(portal, page, url="lines+tls://a.example.com/orders", events_typed="order.*", **LOGIN)
    assert Endpoint.objects.get().kind == "lines"


def test_own_aws_type_needs_no_access_key(portal, configure):
    configure(DESTINATIONS=[f"{__name__}.OwnQueue"])
    add(portal, "sqs", url=f"sqs://{QUEUE}")
    assert Endpoint.objects.get().kind == "sqs"


def test_own_template_keeps_the_login_fields(portal, settings, tmp_path):
    override_templates(settings, tmp_path, {"portal/fields.html": "{{ form.username }}{{ form.password }}"})
    assert fields_of(portal.client.get(ADD).text).keys() >= LOGIN.keys()


def test_rare_options_are_shown_without_other_options(portal, configure):
    configure(PORTAL_OPTIONS=["certificates"])
    assert "client_certificate" in fields_of(portal.client.get(ADD).text)


def test_project_without_destinations_has_no_choice(portal, configure):
    configure(DESTINATIONS=[])
    page = portal.client.get(ADD, {"kind": "sqs"})
    assert "Destination type" not in page.text
    assert "kind" not in fields_of(page.text)


BROKERS = [kind for kind in KINDS if kind != "memory"]
UNSIGNED = {"eventbridge", "kinesis", "s3"}
HTTP_ONLY = re.compile(
    r'name="(?:method|auth_method|batch)"|value="(?:slack|teams|discord|a2a|mcp|rfc9421)"'
    r'|Microsoft Teams|placeholder="https://"|starts with https'
)


def add_example(portal, kind, **values):
    login = {"password": make_key_file()} if kind == "pubsub" else LOGIN
    return add(portal, kind, url=get_destination_types()[kind].example, **login, **values)


@pytest.mark.slow
@pytest.mark.parametrize("kind", BROKERS)
def test_pages_offer_only_what_applies(portal, admin_client, kind):
    assert HTTP_ONLY.search(portal.client.get(ADD).text)
    form = portal.client.get(ADD, {"kind": kind}).text
    created = add_example(portal, kind).text
    endpoint = Endpoint.objects.get()
    settings_page = portal.client.get(portal.url).text
    admin = Editor(admin_client, is_admin=True)
    for page in (form, settings_page, admin_client.get(admin.url).text):
        assert HTTP_ONLY.findall(page) == []
        assert ('name="header_0_name"' in page) == (kind not in UNSIGNED)
        assert ('name="role_arn"' in page) == (kind in UNSIGNED | {"sqs", "sns"})
    is_signed = kind not in UNSIGNED
    assert ('name="signing"' in form) == ("whsec_" in created) == is_signed
    assert ("Rotate secret" in settings_page) == is_signed
    assert f"Example: {endpoint.url}" in unescape(settings_page)
    assert portal.save().revision == admin.save().revision == endpoint.revision


@pytest.mark.parametrize("kind", ["redis", "kinesis"])
def test_saving_keeps_values_that_do_not_apply(editor, portal, kind):
    add_example(portal, kind)
    headers = [{"name": "X-Team", "value": "a"}, {"name": "Authorization", "value": "Bearer hush"}]
    before = endpoints.update(Endpoint.objects.get(), method="PUT", format="slack", headers=headers)
    saved = editor.save(description="Renamed")
    assert (saved.method, saved.format, saved.headers) == ("PUT", "slack", before.headers)
    assert editor.save(header_0_name="", header_0_value="").headers == before.headers[1:]


def test_move_to_https_accepts_http_fields(portal):
    add_example(portal, "redis")
    assert portal.save(url=URL, remove_login="on", method="PUT").method == "PUT"


@pytest.mark.parametrize(
    ("url", "format_name", "is_signed"),
    [
        (f"sqs://{QUEUE}", "cloudevents", True),
        (f"sqs://{QUEUE}", "cloudevents-binary", False),
        ("rediss://redis.example.com/orders", "cloudevents-binary", True),
        ("s3://minio.example.com/events", "envelope", False),
    ],
)
def test_secret_is_shown_only_for_signed_messages(editor, url, format_name, is_signed):
    response = editor.add(url=url, format=format_name, **LOGIN)
    assert Endpoint.objects.get().format == format_name
    assert ("whsec_" in response.text) == is_signed


@pytest.mark.parametrize(
    ("kind", "url", "ending"),
    [
        ("redis", "redis://redis.example.com/orders", "must start with rediss:// and a host"),
        ("rabbitmq", "amqp://a.example.com/?queue=orders", "must start with amqps:// and a host"),
        ("sqs", f"sqs+http://{QUEUE}", "must start with sqs:// and a host"),
        ("redis", "rediss://localhost:1234/orders", "enter a public address"),
    ],
)
def test_url_error_has_advice_for_a_broker(portal, kind, url, ending):
    (error,) = add(portal, kind, url=url, **LOGIN).context["form"].errors["url"]
    assert error.endswith(ending)


@pytest.mark.parametrize(
    ("name", "text", "kept"),
    [
        ("filter", '{"data.origin": "https://eu.shop.example", "data.seller": "sales@example.com"}', None),
        ("description", "https://shop.example: ask sales@example.com", None),
        ("description", "See https://shop.example or ask sales@example.com", None),
        ("channels", "app://eu\nsales@example.com", None),
        ("description", "https://shop:hush@example.com/in", "https://example.com/in"),
        ("url", "https://shop:hu/sh@example.com/in", "https://example.com/in"),
    ],
)
def test_switching_removes_credentials_only_from_urls(portal, configure, name, text, kept):
    configure(PORTAL_OPTIONS=["filters"])
    page = submit(portal, portal.client.get(ADD), switch_to="kafka", **{name: text})
    assert fields_of(page.text)[name] == (kept or text)
