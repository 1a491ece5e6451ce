"""What a customer copies from a page is the request that was signed."""

import base64
import os
import re
import subprocess
from html import unescape

import pytest

from tests.portal.signatures import SECRET, create, deliver, read, receiver, run_test, verify_with
from tests.support.pipeline.fixtures import clock, wait
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import event_types
from webhooks_app.extensions import BodyFormat, Content

__all__ = ["clock", "receiver", "wait"]

TEXT = 'Zoë\'s <b>"€"</b> \u202e 🎉\r\n'


class Binary(BodyFormat):
    name = label = "binary"

    def render(self, event, options):
        return Content(b"\xff\x00" + event.data, media_type="application/octet-stream")


def read_bodies(client, url):
    return [base64.b64decode(text) for text in re.findall('data-exact="(.*?)"', read(client, url))]


@pytest.fixture
def run_command(receiver, tmp_path):
    """Return a function that runs a page's curl command in a shell, and returns the response's status."""
    options = f'resolve = "in.e2e:{receiver.port}:127.0.0.1"\nwrite-out = "%{{http_code}}"\n'
    (tmp_path / ".curlrc").write_text(options)

    def run(client, url):
        command = unescape(re.search('(?s)id="curl-command">(.*?)</pre>', client.get(url).text)[1])
        environment = {"PATH": os.environ["PATH"], "CURL_HOME": str(tmp_path)}
        result = subprocess.run(
            ["/bin/sh"], input=command.encode(), env=environment, capture_output=True, timeout=TIMEOUT_SECONDS
        )
        return int(result.stdout[-3:])

    return run


@pytest.mark.parametrize("data", [{"text": TEXT, "password": "hush"}, {"text": TEXT * 2_000}])
@pytest.mark.parametrize("name", ["envelope", "cloudevents", "raw"])
def test_page_has_the_exact_body(receiver, visitor, configure, name, data):
    configure(REDACT={"*": {"password": "drop"}})
    endpoint, customer = create(receiver, format=name), visitor("jo@acme")
    urls = [f"/portal/deliveries/{deliver(data).public_id}/", run_test(customer, endpoint)]
    assert b"hush" not in receiver.posts[0].body
    assert [read_bodies(customer, url) for url in urls] == [[post.body] for post in receiver.posts]


def test_batch_can_be_copied_as_a_whole(receiver, visitor, wait):
    create(receiver, batch={"max_events": 2})
    delivery = deliver({"text": TEXT}, {"order": 2})
    wait(minutes=5)
    event, array = read_bodies(visitor("jo@acme"), f"/portal/deliveries/{delivery.public_id}/")
    assert array in [post.body for post in receiver.posts]
    assert event in array


def test_binary_body_has_a_warning(receiver, visitor, configure, run_command):
    configure(BODY_FORMATS=[f"{__name__}.Binary"])
    customer = visitor("jo@acme")
    url = run_test(customer, create(receiver, format="binary"))
    assert "This body is not UTF-8 text" in read(customer, url)
    assert run_command(customer, url) == 200
    assert receiver.posts[0].body == receiver.posts[1].body


@pytest.mark.parametrize("user", ["jo@acme", "al@acme!"])
@pytest.mark.parametrize("values", [{}, {"format": "cloudevents"}, {"batch": {"max_events": 5}}])
def test_command_repeats_a_test(receiver, visitor, run_command, user, values):
    event_types.event_type("order.paid", example={"text": TEXT})
    receiver.on("in", verify_with(SECRET))
    endpoint, customer = create(receiver, secret=SECRET, **values), visitor("jo@acme")
    example = {"webhook": endpoint.public_id, "event_type": "order.paid"}
    for url in (run_test(customer, endpoint), customer.post("/portal/events/example/", example).url):
        assert run_command(visitor(user), url) == 200
    assert [post.body for post in receiver.posts[2:]] == [post.body for post in receiver.posts[:2]]
    assert {post.headers["webhook-test"] for post in receiver.posts} == {"true"}


@pytest.mark.parametrize("user", ["jo@acme", "al@acme!"])
def test_command_of_a_signature_test_is_rejected(receiver, visitor, run_command, user):
    receiver.on("in", verify_with(SECRET))
    url = run_test(visitor("jo@acme"), create(receiver, secret=SECRET), "forged-test")
    assert "this command has an invalid signature" in read(visitor(user), url)
    assert run_command(visitor(user), url) == 401


def test_reader_gets_no_new_signature(receiver, visitor, wait):
    url = run_test(visitor("jo@acme"), create(receiver))
    wait(hours=1)
    signature = receiver.posts[0].headers["webhook-signature"]
    for user, count in (("jo@acme", 1), ("al@acme!", 2)):
        assert read(visitor(user), url).count(signature) == count
