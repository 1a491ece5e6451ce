"""Parsers of untrusted input run in linear time."""

import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import pytest
from django.test import RequestFactory

from webhooks_app.api import idempotency, parsers, renderers
from webhooks_app.api.authentication import KeyAuthentication
from webhooks_app.api.cloudevents import CloudEvent, from_headers
from webhooks_app.api.serializers.fields import Timestamp
from webhooks_app.core import ids
from webhooks_app.core.addresses import ssrf
from webhooks_app.core.http import headers
from webhooks_app.core.matching import subscriptions as matching
from webhooks_app.core.retries import retry
from webhooks_app.core.signing.keys import parse_key
from webhooks_app.core.text.untrusted import sanitize_name
from webhooks_app.net.connections import _STATUS_LINE
from webhooks_app.net.responses import sanitize_headers
from webhooks_app.pages.endpoint_form.fields import parse_duration
from webhooks_app.pages.endpoint_form.secrets import remove_embedded_secrets

pytestmark = pytest.mark.once

SHORT, LONG = 2_500, 40_000
# A quadratic parser takes a hundred times as long for input of length LONG.
QUICK = 0.005
UNITS = [
    "a",
    "0",
    " ",
    "\t",
    "\n",
    '"',
    "\\",
    '"\\',
    '\\"',
    "a.",
    "a,",
    "a-",
    "%41",
    "/a",
    ":",
    "@",
    "[",
    "{}",
    "1 ",
    "é",
]
EVENT = {"specversion": "1.0", "id": "1", "source": "/a", "type": "a.b"}
NOW = datetime(2026, 10, 1, tzinfo=UTC)


def request(header: str) -> Callable[[str], Any]:
    return lambda text: RequestFactory().get("/", **{f"HTTP_{header}": text})


READERS: dict[str, Callable[[str], Any]] = {
    "a duration in a form": parse_duration,
    "a URL or certificate in a form": remove_embedded_secrets,
    "JSON of a request": lambda text: parsers.loads(text.encode()),
    "the name of a member": sanitize_name,
    "a time": Timestamp().run_validation,
    "an attribute of a CloudEvent": lambda text: CloudEvent().run_validation({**EVENT, "subject": text}),
    "the source of a CloudEvent": lambda text: CloudEvent().run_validation({**EVENT, "source": text}),
    "the data's type of a CloudEvent": lambda text: CloudEvent().run_validation(
        {**EVENT, "datacontenttype": f"application/{text}"}
    ),
    "a CloudEvent's header": lambda text: from_headers({"HTTP_CE_ID": text}, None),
    "Authorization": lambda text: KeyAuthentication().identify(request("AUTHORIZATION")(f"Bearer {text}")),
    "Idempotency-Key": lambda text: idempotency.get_idempotency_key(request("IDEMPOTENCY_KEY")(text)),
    "If-None-Match": lambda text: renderers.is_unchanged(request("IF_NONE_MATCH")(text), '"1"'),
    "a URL": lambda text: ssrf.parse_url(f"https://{text}", ssrf.Rules()),
    "an event type": lambda text: matching.check_patterns([text]),
    "an id": lambda text: ids.parse_id("evt", f"evt_{text}"),
    "an event's own id": ids.check_event_id,
    "a secret": lambda text: parse_key(f"whsec_{text}"),
    "a custom header's name": lambda text: headers.check_header(text, "a", path=""),
    "a custom header's value": lambda text: headers.check_header("a", text, path=""),
    "Retry-After": lambda text: retry.parse_retry_after(text, NOW),
    "a reply's status": lambda text: _STATUS_LINE.fullmatch(f"HTTP/1.1 200 {text}".encode()),
    "a reply's headers": lambda text: sanitize_headers([(text, text)]),
}


def seconds(read: Callable[[str], Any], unit: str, length: int) -> float:
    """Return the best time for parsing repetitions of `unit` followed by an unexpected ending."""
    text = unit * (length // len(unit)) + "\x01"
    taken = []
    for _ in range(3):
        started = time.thread_time()
        with suppress(Exception):
            read(text)
        taken.append(time.thread_time() - started)
        if taken[-1] < QUICK:
            break
    return min(taken)


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
def test_parsing_time_is_linear(read: Callable[[str], Any]) -> None:
    """Sixteen times the text takes 16 times as long for a linear parser, and 256 for a quadratic one."""
    for unit in UNITS:
        long = seconds(read, unit, LONG)
        assert long < QUICK or long < 64 * seconds(read, unit, SHORT), unit
