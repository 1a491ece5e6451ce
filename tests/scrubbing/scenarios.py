"""Make each entry point fail under the real Sentry SDK, and write what the SDK sends to a JSON file.

This runs in its own process, because the SDK patches Django and the standard library permanently.
Usage: python -m tests.scrubbing.scenarios OUTPUT defaults|tracing
"""

import base64
import io
import itertools
import json
import logging
import secrets
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest import mock

import django
from asgiref.sync import async_to_sync
from asgiref.testing import ApplicationCommunicator
from django import urls
from django.conf import settings
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
from django.db import OperationalError, connection, transaction
from django.db.backends.utils import CursorWrapper
from django.http import HttpResponse
from django.test import Client, RequestFactory, override_settings
from standardwebhooks import Webhook

import webhooks_app
from tests.support.net.receiver import Receiver

CSRF = "c" * 32


class Secrets:
    """The values that must not be sent. As attributes, they are not among this module's frame variables."""

    header, oauth, url_path, provider, query = (secrets.token_hex(12) for _ in range(5))
    signing, master = (base64.b64encode(secrets.token_bytes(size)).decode() for size in (33, 32))
    basic = base64.b64encode(f"name:{provider}".encode()).decode()


def middleware(get_response: Any) -> Any:
    """Query the database before the view runs, as session and tenant middleware does."""

    def handle(request: Any) -> Any:
        connection.cursor().execute("SELECT 1")
        return get_response(request)

    return handle


def serve(request: Any, expected: int) -> None:
    """Pass a request through the WSGI handler, which Sentry instruments and Django's test client skips."""
    statuses = []
    WSGIHandler()(request.environ, lambda status, *args: statuses.append(int(status[:3]))).close()
    assert statuses[0] in (expected, 500, 503), statuses


class Scenarios:
    """Each method that starts with `run_` uses one entry point with secrets."""

    def __init__(self) -> None:
        from django.contrib.auth.models import User

        from webhooks_app.actions.access.actor import PERMISSIONS, operator
        from webhooks_app.actions.access.api_keys import create_api_key
        from webhooks_app.actions.access.portal_links import create_link, redeem_link

        self.url = f"{Receiver(status=204).__enter__().origin}/{Secrets.url_path}"  # It runs until the exit.
        self.options = {
            "secret": f"whsec_{Secrets.signing}",
            "headers": [{"name": "X-Team", "value": Secrets.header}],
        }
        oauth = {"token_url": self.url, "client_id": "id", "client_secret": Secrets.oauth}
        self.body = {
            "url": self.url,
            "events": [],
            "tenant_id": "a",
            "authentication": {"oauth": oauth},
            **self.options,
        }
        actor = operator("command", "tests")
        self.key = create_api_key(actor, scope="platform", permissions=PERMISSIONS).key
        Secrets.api_key = self.key[-43:]
        Secrets.link = create_link(actor, tenant_id="a").token
        Secrets.session = redeem_link(create_link(actor, tenant_id="a").token)
        self.staff = Client()
        self.staff.force_login(User.objects.create_superuser("staff"))
        self.endpoint = webhooks_app.create_endpoint(self.url, ["order.paid"], "a", **self.options).endpoint

    def run_api(self) -> None:
        factory = RequestFactory(headers={"Authorization": f"Bearer {self.key}"})
        serve(factory.post("/webhooks/v1/webhooks", self.body, "application/json"), 201)

    def run_asgi(self) -> None:
        async_to_sync(self._post_with_asgi)()

    async def _post_with_asgi(self) -> None:
        body = json.dumps(self.body).encode()
        headers = [
            (b"host", b"testserver"),
            (b"authorization", f"Bearer {self.key}".encode()),
            (b"content-type", b"application/json"),
            (b"content-length", b"%d" % len(body)),
        ]
        scope = {"type": "http", "method": "POST", "path": "/webhooks/v1/webhooks", "headers": headers}
        application = ApplicationCommunicator(ASGIHandler(), scope)
        await application.send_input({"type": "http.request", "body": body})
        assert (await application.receive_output(60))["status"] in (201, 500, 503)
        await application.wait(60)

    def run_admin(self) -> None:
        factory = RequestFactory(headers={"X-CSRFToken": CSRF})
        factory.cookies.load({"sessionid": self.staff.cookies["sessionid"].value, "csrftoken": CSRF})
        path = "/admin/webhooks_app/endpoint/add/"
        serve(
            factory.post(
                path, {"url": self.url, "header_0_name": "X-Team", "header_0_value": Secrets.header}
            ),
            200,
        )

    def run_portal_link(self) -> None:
        serve(RequestFactory().get(f"/portal/enter/{Secrets.link}/"), 302)

    def run_portal_session(self) -> None:
        serve(RequestFactory().get("/portal/", HTTP_COOKIE=f"webhooks_portal={Secrets.session}"), 200)

    def run_provider(self) -> None:
        factory = RequestFactory(headers={"Authorization": f"Basic {Secrets.basic}"})
        path = f"/webhooks/in/postmark/?code={Secrets.query}"
        serve(factory.post(path, {"RecordType": "Open"}, "application/json"), 200)

    def run_receiving_view(self) -> None:
        """The URL belongs to the project, so only the traceback shows that the request is a webhook."""
        from webhooks_app.inbound import webhook

        secret, event_id, now = f"whsec_{Secrets.signing}", secrets.token_hex(8), datetime.now(UTC)
        body = '{"note": "order-1003"}'
        headers = {
            "webhook-id": event_id,
            "webhook-timestamp": str(int(now.timestamp())),
            "webhook-signature": Webhook(secret).sign(event_id, now, body),
        }
        view = webhook(secret)(lambda request: HttpResponse())
        with override_settings(ROOT_URLCONF=(urls.path("hooks/", view),), MIDDLEWARE=[]):
            serve(RequestFactory(headers=headers).post("/hooks/", body, "application/json"), 200)

    def run_python(self) -> None:
        order = "order-1001"  # noqa: F841 - The report must keep the variables of the project's own code.
        webhooks_app.create_endpoint(self.url, [], "b", **self.options)

    def run_delivery(self) -> None:
        from webhooks_app.worker import inline

        with transaction.atomic():
            webhooks_app.emit("order.paid", {}, tenant="a")
        inline.run()

    def run_command(self) -> None:
        new_key = base64.b64encode(b"n" * 32).decode()
        override_settings(WEBHOOKS={**settings.WEBHOOKS, "MASTER_KEYS": [new_key, Secrets.master]}).enable()
        call_command("webhooks_reseal", stdout=io.StringIO())

    def run_logged(self) -> None:
        try:
            raise ConnectionError(f"amqp://user:{Secrets.oauth}@broker and {self.url} rejected {self.key}")
        except ConnectionError as error:
            logging.getLogger("webhooks_app.pipeline").warning("Retrying after %s", error)
            logging.getLogger("webhooks_app.pipeline").exception("Failed with %s", error)

    def run_library(self) -> None:
        """A library logs its own exception, so the traceback has none of the app's frames."""

        def send(adapter: Any, message: Any, **options: Any) -> None:
            headers = dict(message.headers)
            try:
                raise ConnectionError(f"{len(headers)} headers were not sent")
            except ConnectionError:
                logging.getLogger("library").exception("The request failed.")
                raise

        with mock.patch("webhooks_app.net.connections.GuardedAdapter.send", send):
            webhooks_app.endpoints.test(self.endpoint)

    def run_unrelated(self) -> None:
        serve(RequestFactory().post("/admin/login/", {"note": "order-1002"}), 403)


def fail_each_query(run: Callable[[], None]) -> None:
    """Run a scenario repeatedly, failing its first query, then its second, until it runs to the end."""
    import sentry_sdk

    original = CursorWrapper._execute

    def execute(*args: Any) -> Any:
        if next(numbers) == failing:
            raise OperationalError("the database is unavailable")
        return original(*args)

    for failing in itertools.count():
        numbers = itertools.count()
        sentry_sdk.get_isolation_scope().clear_breadcrumbs()
        with mock.patch.object(CursorWrapper, "_execute", execute):
            try:
                run()
            except OperationalError:
                sentry_sdk.capture_exception()
        if next(numbers) <= failing:
            return


class Recorder:
    """Initialize the SDK with a transport that keeps envelopes in memory."""

    def __init__(self, **options: Any) -> None:
        import sentry_sdk

        sent = self.sent = []
        self.reports: dict[str, list[Any]] = {}

        class MemoryTransport(sentry_sdk.Transport):
            def capture_envelope(self, envelope: Any) -> None:
                sent.extend(json.loads(item.get_bytes()) for item in envelope.items)

        sentry_sdk.init("http://public@localhost/1", transport=MemoryTransport, **options)

    def record(self, name: str, run: Callable[[], None]) -> None:
        import sentry_sdk

        with sentry_sdk.isolation_scope():
            fail_each_query(run)
            sentry_sdk.capture_message("A later report includes the breadcrumbs.")
        sentry_sdk.flush()
        self.reports[name], self.sent[:] = self.sent[:], []


def main(output: str, mode: str) -> None:
    recorder = Recorder() if mode == "defaults" else None
    settings.MIDDLEWARE = [f"{__name__}.middleware", *settings.MIDDLEWARE]
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "MASTER_KEYS": [Secrets.master],
        "DEV_RECEIVERS": True,
        "QUEUE": "poll",
        "INBOUND_SECRETS": {"postmark": f"name:{Secrets.provider}"},
    }
    settings.MIGRATION_MODULES = {"webhooks_app": None}
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0)
    scenarios = Scenarios()
    if recorder is None:
        # This project initializes the SDK after Django has started, and has a callback of its own.
        assert "sentry_sdk" not in sys.modules
        from sentry_sdk.integrations.logging import LoggingIntegration

        recorder = Recorder(
            integrations=[LoggingIntegration(level=logging.INFO, event_level=logging.ERROR)],
            traces_sample_rate=1.0,
            before_send=lambda event, hint: {**event, "dist": "own"},
        )
    # The first scenario has no request, so its own entry point must install the filter.
    for name in dict.fromkeys(["run_python", *vars(Scenarios)]):
        if name.startswith("run_"):
            recorder.record(name.removeprefix("run_"), getattr(scenarios, name))
    values = {name: value for name, value in vars(Secrets).items() if not name.startswith("_")}
    Path(output).write_text(json.dumps({"secrets": values, "reports": recorder.reports}))


if __name__ == "__main__":
    main(*sys.argv[1:])
