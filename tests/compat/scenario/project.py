"""What a step uses to operate the app and to observe it."""

import io
import json
import re
from contextlib import redirect_stderr, redirect_stdout

from django.conf import settings
from django.core.management import execute_from_command_line
from django.db import transaction
from django.test import override_settings

import webhooks_app
from tests.compat.client import Api, create_key

# Text for people. Any release can reword it, so only its presence is recorded, and not its absence.
PROSE = {"message", "fix", "hint", "warnings", "summary", "title", "detail", "description", "note"}
# Values that are random or measured.
VARYING = re.compile(
    r"secret|public_keys|window|.*(_ms|_seconds|_progress|cursor|sha256|signature.*|timestamp)"
)
# Fields of an endpoint whose retries cannot become due while a step runs.
LATE_RETRY = {"policy_overrides": {"waits": [600]}}
PATTERNS = {
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z": "<time>",
    r"(?<=hooks\.customer\.com:)\d+": "<port>",
    r"(?<=django-webhooks-app/)\d[\w.]*": "<version>",
    r"\b(att|req|aud|key|dlv|job|bat)_[0-9A-Z]{26}": r"<\1>",
}


def normalize(observed):
    """Replace the values that differ between runs. Equal event and endpoint IDs get equal numbers."""
    numbers = {}

    def number_id(match):
        ids = numbers.setdefault(match[1], {})
        return f"<{match[1]} {ids.setdefault(match[0], len(ids) + 1)}>"

    def convert(value, name=""):
        if value not in (None, "", []) and (name in PROSE or VARYING.fullmatch(name)):
            return "<present>"
        if isinstance(value, dict):
            return {key: convert(value[key], key) for key in value if value[key] or key not in PROSE}
        if isinstance(value, list | tuple):
            return [convert(item) for item in value]
        if isinstance(value, str):
            for pattern, replacement in PATTERNS.items():
                value = re.sub(pattern, replacement, value)
            return re.sub(r"\b(evt|whk)_[0-9A-Z]{26}", number_id, value)
        return value

    return convert(observed)


def outcome(function, *arguments, **options):
    """Return "accepted", or the class of the exception that the call raises."""
    try:
        function(*arguments, **options)
    except Exception as error:
        return type(error).__name__
    return "accepted"


class Project:
    """An empty installation that sends webhooks when a transaction commits.

    The values in `fixed_settings` take precedence over those that a step configures.
    """

    def __init__(self, receiver, fixed_settings):
        self.receiver = receiver
        self.fixed_settings = fixed_settings
        self.configure(QUEUE="inline", EXTRA_PORTS=[receiver.port])
        self.api = Api(create_key())

    def configure(self, **values):
        override_settings(WEBHOOKS=settings.WEBHOOKS | values | self.fixed_settings).enable()

    def url(self, name):
        return f"http://hooks.customer.com:{self.receiver.port}/{name}"

    def create(self, name, **fields):
        """Create an endpoint. Unless `fields` says otherwise, its tenant and its URL path are `name`."""
        defaults = {"url": self.url(name), "events": ["order.*"], "tenant_id": name}
        return self.api(
            "POST", "webhooks", {key: value for key, value in (defaults | fields).items() if value}
        )

    def emit(self, tenant, data=None, event_type="order.paid", **options):
        with transaction.atomic():
            return webhooks_app.emit(event_type, data or {}, tenant=tenant, **options)

    def requests(self, name):
        """Return the requests that an endpoint received, with the exact text of each body."""
        return [
            {"headers": dict(sorted(headers.items())), "body": body.decode()}
            for headers, body in self.receiver.requests_by_name[name]
        ]

    def bodies(self, name):
        return [json.loads(body) for _, body in self.receiver.requests_by_name[name]]

    def numbers(self, name):
        """Return the field `n` of each event's data, in order of arrival."""
        return " ".join(str(body["data"]["n"]) for body in self.bodies(name))

    def call(self, method, path, body=None, *, api=None, **options):
        response = (api or self.api).request(method, path, body, **options)
        return {"status": response.status_code, "body": json.loads(response.content or "null")}

    def manage(self, *arguments):
        """Run `manage.py` and return its exit status."""
        with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
            try:
                execute_from_command_line(["manage.py", *arguments])
            except SystemExit as stop:
                return stop.code
        return 0
