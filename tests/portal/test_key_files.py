"""A service account's key file is accepted or rejected in the same way by every interface."""

import json
from base64 import b64encode

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.api.client import errors
from tests.support.api.fixtures import api, mine, tenants
from tests.support.brokers.pubsub import EMAIL, MockPubSub, make_key, make_key_file, to_pem
from tests.support.pages import rows
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Endpoint

from .editing import editor, portal, summary_links

__all__ = ["api", "editor", "mine", "portal", "tenants"]

PATH = "authentication/login/password"


@pytest.fixture
def server(db, configure):
    configure(DEV_RECEIVERS=True, DESTINATIONS=["pubsub"])
    with MockPubSub() as mock:
        yield mock


@pytest.fixture
def url(server):
    return server.topic_url("orders")


def create(url, password):
    return endpoints.create(
        url, ["order.*"], "acme", authentication={"login": {"password": password}}
    ).endpoint


def assert_publishes():
    endpoint = Endpoint.objects.get()
    assert send_test(rows.OPERATOR, endpoint).status == "succeeded"
    assert endpoint.authentication["login"]["username"] == EMAIL
    assert "PRIVATE KEY" not in str(endpoint.authentication)


def read_errors(action, *arguments, **options):
    with pytest.raises(InvalidRequest) as raised:
        action(*arguments, **options)
    return list(raised.value.errors)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda text: text, id="as downloaded"),
        pytest.param(lambda text: "\ufeff" + text.replace("\n", "\r\n"), id="saved on Windows"),
        pytest.param(lambda text: text.replace("\n", " "), id="pasted into an input"),
        pytest.param(lambda text: text.replace("\\n", "\n"), id="printed by echo"),
        pytest.param(lambda text: text.replace("\\n", "\\r\\n").replace("/", "\\/"), id="other escapes"),
    ],
)
def test_python_api_accepts_the_file(url, change):
    create(url, change(make_key_file()))
    assert_publishes()


def test_rest_api_accepts_the_file_and_keeps_it(url, mine):
    def post(password):
        data = {"url": url, "events": ["order.*"], "authentication": {"login": {"password": password}}}
        return mine.post("/webhooks", data)

    assert "whole text" in errors(post("hunter2"))[PATH]
    created = post("\ufeff" + make_key_file().replace("\n", "\r\n")).json()
    assert created["authentication"]["login"] == {"username": EMAIL}
    response = mine.patch(f"/webhooks/{created['id']}", {"authentication": created["authentication"]})
    assert response.status_code == 200
    assert_publishes()


@pytest.mark.slow
def test_forms_accept_the_file_and_never_show_it(url, editor):
    for values in ({}, {"password": make_key_file()[:-9]}, {"username": make_key_file()}):
        response = editor.add(url=url, **values)
        assert summary_links(response) == ["password"]
        assert "PRIVATE KEY" not in response.text
    editor.add(url=url, password=make_key_file(client_email="old@shop-123.iam.gserviceaccount.com"))
    editor.save(password="\ufeff" + make_key_file().replace("\n", "\r\n"))
    editor.save(url=f"{url}-2", username=make_key_file())
    assert_publishes()
    assert "PRIVATE KEY" not in editor.client.get(editor.url).text


def test_wrong_files_are_rejected_with_the_cause(url):
    text, pem = make_key_file(), to_pem(make_key())
    wrong = {
        "whole text": [
            *("", "key.json", pem, text[:-9], b64encode(text.encode()).decode(), json.loads(text), None),
            *("[" * 16_000, " " * 16_384 + text),
        ],
        "not of a user": [
            '{"type": "authorized_user", "refresh_token": "1"}',
            '{"type": "external_account", "credential_source": {"file": "token"}}',
            '{"installed": {"client_id": "1"}}',
        ],
        "no valid client_email": [
            make_key_file(client_email=value) for value in (None, "", 7, "\ud800", "a\nb")
        ],
        "no valid private_key_id": [make_key_file(private_key_id=None)],
        "no valid private_key;": [
            make_key_file(private_key=value)
            for value in (None, "***", pem[:500] + pem[600:], to_pem(ec.generate_private_key(ec.SECP256R1())))
        ],
        "2048 bits": [make_key_file(private_key=to_pem(make_key(bits=1024)))],
    }
    for cause, files in wrong.items():
        for file in files:
            [(path, message)] = read_errors(create, url, file)
            assert (path, cause in message) == (PATH, True), (file, message)


def test_key_file_is_required(url, server):
    required = [(PATH, "is required; paste the service account's JSON key file")]
    assert read_errors(endpoints.create, url, ["order.*"], "acme") == required
    http = endpoints.create(server.origin, ["order.*"], "acme").endpoint
    assert read_errors(endpoints.update, http.public_id, url=url) == required
    assert (
        read_errors(endpoints.update, create(url, make_key_file()).public_id, authentication=None) == required
    )


def test_key_file_for_another_destination_is_rejected_with_the_cause(server):
    rest_url = f"{server.origin}/v1/projects/p/topics/orders:publish"
    assert read_errors(create, rest_url, make_key_file()) == [
        (PATH, "is a Google Cloud key file, which only an endpoint with a pubsub:// URL accepts")
    ]


def test_key_file_is_not_kept_for_another_host(url):
    endpoint = create(url, make_key_file())
    [(_, message)] = read_errors(endpoints.update, endpoint.public_id, url=url.replace("//", "//other."))
    assert "another host" in message


@pytest.mark.parametrize(
    ("path", "cause"),
    [
        *(
            (path, "a path such as")
            for path in ("orders", "v1/projects/p/topics/orders", "projects/P/topics/abc")
        ),
        *((f"projects/p/{path}", "a path such as") for path in ("subscriptions/orders", "topics/a%2F..%2Fb")),
        *(
            (f"projects/p/topics/{name}", "topic ID")
            for name in ("ab", "1st", "google", "abc:publish", "a" * 256)
        ),
    ],
)
def test_wrong_topic_names_are_rejected_with_the_cause(server, path, cause):
    [(field, message)] = read_errors(create, f"pubsub+http://localhost:{server.port}/{path}", make_key_file())
    assert (field, cause in message) == ("url", True)
