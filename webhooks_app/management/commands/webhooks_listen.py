"""`webhooks_listen`: have the events of a running service sent to a receiver on one's own machine."""

import os
import time
from collections.abc import Iterator
from json import loads
from typing import Any
from urllib.parse import urlencode

from django.core.management.base import BaseCommand, CommandError, CommandParser

from ...conf import current
from ...core.faults import Fault
from ...core.headers import ID
from ...core.matching import check_patterns, matches
from ...core.signing import SigningKey, Unsigned, sign_request
from ...core.signing.keys import RANDOM_BYTES, Secret, SecretError, parse_key
from ...core.strict_json import encode
from ...core.trimming import trim
from ...core.untrusted import printable
from ...net.plain import Unreachable, ask

VARIABLE = "WEBHOOKS_API_KEY"
PAUSE = 2.0
PAGE = 100
# The envelope's members, as the API has them.
MEMBERS = ("id", "type", "occurred_at", "tenant_id", "identity_id", "sequence", "data")


class Command(BaseCommand):
    """Asks the service's API for new events, and signs them with a secret of its own."""

    help = "Forward new events of a running service to a receiver on this machine, while you write it."

    def add_arguments(self, parser: CommandParser) -> None:
        """Take both addresses, and what to forward."""
        parser.add_argument("to", type=trim, help="your receiver: http://localhost:8000/hooks")
        parser.add_argument(
            "--api",
            type=trim,
            required=True,
            help="where the service has its webhooks: https://www.example.com/webhooks",
        )
        parser.add_argument("--key", type=trim, help=f"an API key; default: the variable {VARIABLE}")
        parser.add_argument(
            "--events", type=trim, default="*", help="a type or a prefix such as order.*; default: all"
        )
        parser.add_argument(
            "--secret", type=trim, help="the whsec_… that your receiver has; default: a new one, shown here"
        )
        parser.add_argument("--count", type=int, help="stop after so many events")

    def handle(self, *args: Any, to: str, api: str, key: str | None, **options: Any) -> None:
        """Forward until Ctrl-C."""
        key = key or trim(os.environ.get(VARIABLE, ""))
        try:
            check_patterns([options["events"]])
        except Fault as fault:
            raise CommandError(f"--events {fault.message}") from None
        if not key:
            raise CommandError(f"Give an API key that may read webhooks and events: --key, or {VARIABLE}.")
        try:
            secret = (
                parse_key(options["secret"])
                if options["secret"]
                else Secret.made_from(os.urandom(RANDOM_BYTES))
            )
        except SecretError as error:
            raise CommandError(str(error)) from None
        self.stdout.write(f"Your receiver's secret: {secret.text}")
        service = _Service(api, key)
        forwarded = 0
        try:
            for event in service.new_events():
                if matches(options["events"], event["type"]):
                    self._forward(to, event, SigningKey(("v1",), secret))
                    forwarded += 1
                if forwarded == options["count"]:
                    return
        except (Unreachable, ValueError) as error:
            raise CommandError(f"{api} does not answer as the API does: {error}") from None
        except KeyboardInterrupt:
            self.stdout.write("Stopped.")

    def _forward(self, to: str, event: dict[str, Any], key: SigningKey) -> None:
        given = {name: event[name] for name in MEMBERS}
        body = encode({**given, "api_version": current().API_VERSION})
        request = Unsigned(event["id"], int(time.time()), body)
        headers = {
            "Content-Type": "application/json",
            ID: event["id"],
            "webhook-timestamp": str(request.timestamp),
        }
        try:
            status, answer = ask("POST", to, {**headers, **dict(sign_request(request, [key]))}, body)
            said = f"{status} {answer[:100].decode(errors='replace')}"
        except Unreachable as error:
            said = f"cannot be reached: {error}"
        self.stdout.write(printable(f"{event['type']} {event['id']} → {said}"))


class _Service:
    """The API of a running service."""

    def __init__(self, root: str, key: str) -> None:
        self._root = root.rstrip("/")
        self._headers = {"Authorization": f"Bearer {key}"}

    def new_events(self) -> Iterator[dict[str, Any]]:
        """Yield events that are created from now on, oldest first, with their data."""
        known = {each["id"] for each in self._get("events", limit=PAGE)["data"]}
        while True:
            for id in reversed(self._unknown(known)):
                known.add(id)
                yield self._get(f"events/{id}")
            time.sleep(PAUSE)

    def _unknown(self, known: set[str]) -> list[str]:
        """Return the ids of events that are newer than the known ones, newest first."""
        found: list[str] = []
        query: dict[str, Any] = {"limit": PAGE}
        while True:
            page = self._get("events", **query)
            new = [each["id"] for each in page["data"] if each["id"] not in known]
            found += new
            # Without anything known, as at the start of a service, its pages end by themselves.
            if len(new) < len(page["data"]) or not page["next_cursor"]:
                return found
            query["cursor"] = page["next_cursor"]

    def _get(self, path: str, **query: Any) -> dict[str, Any]:
        status, body = ask("GET", f"{self._root}/v1/{path}?{urlencode(query)}", self._headers)
        answer: dict[str, Any] = loads(body)
        if status != 200:
            raise ValueError(answer.get("detail", f"status {status}"))
        return answer
