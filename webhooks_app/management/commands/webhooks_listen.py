"""`webhooks_listen`: forward events from a running installation's REST API to a local receiver."""

import os
import time
from collections.abc import Iterator
from json import loads
from typing import Any
from urllib.parse import urlencode

from django.core.management.base import CommandError, CommandParser

from ...conf import current
from ...core.http.headers import ID
from ...core.json.strict_json import encode
from ...core.matching.subscriptions import check_patterns, matches
from ...core.signing import SigningKey, UnsignedRequest, sign_request
from ...core.signing.keys import RANDOM_BYTES, Secret, SecretError, parse_key
from ...core.text.charsets import convert_to_utf8
from ...core.text.trimming import trim
from ...core.text.untrusted import escape_unprintable
from ...core.validation import InvalidValue
from ...net.plain import RequestException, fetch
from ..base import AppCommand

API_KEY_VARIABLE = "WEBHOOKS_API_KEY"
POLL_INTERVAL_SECONDS = 2.0
PAGE_SIZE = 100
# The envelope fields that are copied from the API's event object.
ENVELOPE_FIELDS = ("id", "type", "occurred_at", "tenant_id", "identity_id", "sequence", "data")


class Command(AppCommand):
    """Polls the service's API for new events, and signs them with a local secret."""

    help = "Forward new events from a running service to a local receiver. Use it for development."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the receiver URL and the API, filter and secret options."""
        parser.add_argument("to", type=trim, help="The receiver's URL, such as http://localhost:8000/hooks.")
        parser.add_argument(
            "--api",
            type=trim,
            required=True,
            help="The service's base URL, such as https://www.example.com/webhooks.",
        )
        parser.add_argument(
            "--key", type=trim, help=f"An API key. Default: the {API_KEY_VARIABLE} environment variable."
        )
        parser.add_argument(
            "--events",
            type=trim,
            default="*",
            help="An event type or a pattern such as order.*. Default: all.",
        )
        parser.add_argument(
            "--secret",
            type=trim,
            help="The signing secret (whsec_…). By default, a new one is generated and printed.",
        )
        parser.add_argument("--count", type=int, help="Stop after this many events.")

    def handle(self, *args: Any, to: str, api: str, key: str | None, **options: Any) -> None:
        """Forward events until the command is interrupted or reaches --count."""
        key = key or trim(os.environ.get(API_KEY_VARIABLE, ""))
        try:
            check_patterns([options["events"]])
        except InvalidValue as error:
            raise CommandError(f"--events {error.message}") from None
        if not key:
            raise CommandError(
                "An API key that can read webhooks and events is required. Pass --key or set "
                f"{API_KEY_VARIABLE}."
            )
        try:
            secret = (
                parse_key(options["secret"])
                if options["secret"]
                else Secret.from_random_bytes(os.urandom(RANDOM_BYTES))
            )
        except SecretError as error:
            raise CommandError(str(error)) from None
        self.stdout.write(f"Your receiver's secret: {secret.text}")
        client = _EventsClient(api, key)
        forwarded = 0
        try:
            for event in client.poll_events():
                if matches(options["events"], event["type"]):
                    self._forward(to, event, SigningKey(("v1",), secret))
                    forwarded += 1
                if forwarded == options["count"]:
                    return
        except (RequestException, ValueError) as error:
            raise CommandError(f"Could not read events from {api}: {error}") from None
        except KeyboardInterrupt:
            self.stdout.write("Stopped.")

    def _forward(self, receiver_url: str, event: dict[str, Any], key: SigningKey) -> None:
        envelope = {name: event[name] for name in ENVELOPE_FIELDS}
        envelope |= {name: event[name] for name in ("sequence_id", "context") if event.get(name)}
        if (event.get("type_version") or 1) > 1:
            envelope["type_version"] = event["type_version"]
        body = encode({**envelope, "api_version": current().API_VERSION})
        request = UnsignedRequest(event["id"], int(time.time()), body)
        headers = {
            "Content-Type": "application/json",
            ID: event["id"],
            "webhook-timestamp": str(request.timestamp),
        }
        try:
            response = fetch("POST", receiver_url, {**headers, **dict(sign_request(request, [key]))}, body)
            excerpt = convert_to_utf8(response.content[:100], response.headers.items())
            result = f"{response.status_code} {excerpt.decode(errors='replace')}"
        except RequestException as error:
            result = f"cannot be reached: {error}"
        self.stdout.write(escape_unprintable(f"{event['type']} {event['id']} → {result}"))


class _EventsClient:
    """A client for the service's events API."""

    def __init__(self, base_url: str, api_key: str) -> None:
        self._base_url = base_url.rstrip("/")
        self._api_key = api_key

    def poll_events(self) -> Iterator[dict[str, Any]]:
        """Yield events that are created from now on, oldest first, with their data."""
        known_ids = {each["id"] for each in self._get("events", limit=PAGE_SIZE)["data"]}
        while True:
            for event_id in reversed(self._fetch_new_ids(known_ids)):
                known_ids.add(event_id)
                yield self._get(f"events/{event_id}")
            time.sleep(POLL_INTERVAL_SECONDS)

    def _fetch_new_ids(self, known_ids: set[str]) -> list[str]:
        """Return the IDs of events that are newer than the known ones, newest first."""
        event_ids: list[str] = []
        query: dict[str, Any] = {"limit": PAGE_SIZE}
        while True:
            page = self._get("events", **query)
            new_ids = [each["id"] for each in page["data"] if each["id"] not in known_ids]
            event_ids += new_ids
            # Stop at the first page that contains a known event, or at the last page.
            if len(new_ids) < len(page["data"]) or not page["next_cursor"]:
                return event_ids
            query["cursor"] = page["next_cursor"]

    def _get(self, path: str, **query: Any) -> dict[str, Any]:
        response = fetch("GET", f"{self._base_url}/v1/{path}?{urlencode(query)}", {}, token=self._api_key)
        document: dict[str, Any] = loads(response.content)
        if response.status_code != 200:
            raise ValueError(document.get("detail", f"status {response.status_code}"))
        return document
