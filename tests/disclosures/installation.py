"""Plant the markers, and run the ordinary operations with their failures. This also runs on a release."""

import base64
import hmac
import html
import inspect
import json
from contextlib import suppress
from datetime import timedelta
from io import StringIO
from unittest import mock
from urllib.parse import unquote

import requests
from django.contrib.auth.models import User
from django.core import mail
from django.core.management import CommandError, call_command, get_commands
from django.db import OperationalError, transaction
from django.test import Client, override_settings
from django.utils import timezone
from rest_framework import serializers

from tests.support.net.receiver import Reply
from tests.support.stored_data import tables
from webhooks_app import (
    Actor,
    connect_model,
    create_endpoint,
    create_portal_link,
    emit,
    endpoints,
    event_type,
)
from webhooks_app.exceptions import InvalidEvent, InvalidRequest
from webhooks_app.inbound import webhook_handler
from webhooks_app.models import (
    Alert,
    Attempt,
    Delivery,
    Endpoint,
    Partner,
    PipelineLock,
    RefusedRecord,
    Tenant,
    TopicSubscription,
)
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.worker import inline

from .shop.models import Ticket

HOSTS = ("hooks.customer.com", "hooks.slack.com", "localhost")
FOR_PLATFORM = {"platform": True} if "platform" in inspect.signature(create_endpoint).parameters else {}


class TicketSerializer(serializers.ModelSerializer):
    class Meta:
        model = Ticket
        fields = ["id", "title", "email", "author"]
        depth = 1


def resolve_actor(request):
    tenant, _, role = request.user.get_username().partition(" user")
    if tenant in ("acme", "beta"):
        permission = "webhooks:read" if role else "webhooks:manage"
        return Actor("user", str(request.user.pk), "tenant", tenant, permissions={permission})
    return None


def get_owner_emails(endpoint):
    return [f"{endpoint.tenant_id or 'ops'}@example.com"]


def run_command(name, *arguments):
    output = StringIO()
    with suppress(CommandError, SystemExit):
        call_command(name, *arguments, stdout=output, stderr=output)
    return output.getvalue()


def create_key(scope, *permissions):
    arguments = [word for permission in permissions for word in ("--permission", permission)]
    output = StringIO()
    call_command("webhooks_apikey", "create", "--scope", scope, *arguments, stdout=output, stderr=StringIO())
    return output.getvalue().strip()


def post_json(path, body, key):
    client = Client(raise_request_exception=False, headers={"Authorization": f"Bearer {key}"})
    return client.post(f"/webhooks/v1/{path}", body, content_type="application/json")


def encode_login(login):
    return f"Basic {base64.b64encode(login.encode()).decode()}"


def decode_credential(post):
    """Return only the credential of a request, as a framework gives it to a view."""
    headers = {name.lower(): value for name, value in post.headers.items()}
    scheme, _, credentials = headers.get("authorization", "").partition(" ")
    if scheme == "Basic":
        username, _, password = base64.b64decode(credentials).decode().partition(":")
        return password or username
    return credentials.split('"')[1] if scheme else unquote(post.path.partition("=")[2])


class Installation:
    def __init__(self, values, outputs, receiver, authority):
        self.values = values
        self.outputs = outputs
        self.receiver = receiver
        self.authority = authority
        self.origin = f"https://hooks.customer.com:{receiver.port}"

    def build_settings(self, **options):
        values = self.values
        return {
            "MASTER_KEYS": [base64.b64encode(values["master key"].encode()).decode()],
            "TESTING": True,
            "QUEUE": "poll",
            "API_RATE_LIMITS": None,
            "UNPROVEN_RATE_LIMIT": None,
            "ALLOW_NETWORKS": ["127.0.0.0/8"],
            "STATIC_HOSTS": {host: ["127.0.0.1"] for host in ("*.example.com", *HOSTS)},
            "EXTRA_PORTS": [self.receiver.port],
            "SITE_URL": "https://testserver",
            "ACTOR_RESOLVER": f"{__name__}.resolve_actor",
            "OWNER_EMAILS": f"{__name__}.get_owner_emails",
            "ALERT_EMAILS": ["ops@example.com"],
            "ALERT_SECRET_URL": f"{self.origin}/alerts/{values['alert URL']}",
            "HEARTBEAT_SECRET_URL": f"{self.origin}/heartbeat/{values['heartbeat URL']}",
            "INBOUND_SECRETS": {"github": values["provider's secret"]},
            "REDACT": {"order.paid": {"card": "drop", "phone": "hash"}},
            "DESTINATIONS": ["redis"],
            "TOPIC_SOURCES": ["redis"],
            "PULL_ENDPOINTS": True,
            "EVIDENCE": True,
            **options,
        }

    def respond(self, post):
        """Fail each first attempt. The response repeats the request, as error pages and redirects do."""
        name = self._name_receiver(post)
        if name == "token":
            token = {"access_token": self.values["OAuth token"], "token_type": "Bearer"}
            return Reply(headers={"Content-Type": "application/json"}, body=json.dumps(token).encode())
        if name in ("alerts", "heartbeat") or (post.attempt > 1 and name != "gone"):
            return Reply()
        if name == "decoding":
            echo = json.dumps(decode_credential(post)).replace("/", "\\/")
            return Reply(500, headers={"X-Credential": echo}, body=echo.encode())
        status = {"gone": 410, "plain": 301}.get(name, 500)
        body = f"<p>{html.escape(post.path)} {post.headers} {post.body.decode()}"
        return Reply(status, headers={"Location": f"{self.origin}{post.path}"}, body=body.encode())

    @staticmethod
    def _name_receiver(post):
        return post.path.split("/")[1].replace("services", "chat")

    def add_endpoints(self):
        values = self.values
        Tenant.objects.create(pk="acme", partner=Partner.objects.create(pk="reseller"))
        path = "{}?token={}&v=1".format(values["URL's path"], values["URL's query"])
        certificate = self.authority.issue_cert("client.example.com")
        key = certificate.private_key_pem.bytes().decode()
        values["client key"] = key.splitlines()[1]
        client = {"certificate": certificate.cert_chain_pems[0].bytes().decode(), "key": key}
        oauth = {
            "token_url": f"{self.origin}/token",
            "client_id": "shop",
            "client_secret": values["OAuth secret"],
            "auth_method": "client_secret_post",
        }
        echoed_oauth = {
            "token_url": f"{self.origin}/decoding/token",
            "client_id": "shop",
            "client_secret": values["OAuth secret in Basic"],
            "auth_method": "client_secret_basic",
        }
        login = {"username": "shop", "password": values["broker's password"]}
        authorizations = {
            "password": encode_login(f"shop:ä{values['Basic password']}"),
            "key": encode_login(f"{values['Basic key']}:"),
            "parameter": 'Token token="{}", realm="orders"'.format(values["header's parameter"]),
        }
        # The URL is stored in clear, so the marker must appear only when it is decoded.
        encoded_query = "".join(f"%{byte:02X}" for byte in f"{values['encoded query']}/".encode())
        options_by_url = {
            f"{self.origin}/plain/{path}": {
                "description": values["acme's endpoint"],
                "secret": "whsec_" + base64.b64encode(values["signing secret"].encode()).decode(),
            },
            f"{self.origin}/gone/{path}": {},
            f"{self.origin}/header": {"headers": {"Authorization": f"Bearer {values['secret header']}"}},
            **{
                f"{self.origin}/decoding/{name}": {"headers": {"Authorization": value}}
                for name, value in authorizations.items()
            },
            f"{self.origin}/decoding/query?token={encoded_query}": {},
            f"{self.origin}/decoding/oauth": {"authentication": {"oauth": echoed_oauth}},
            f"{self.origin}/oauth": {"authentication": {"oauth": oauth, "client_certificate": client}},
            f"https://hooks.slack.com:{self.receiver.port}/services/T1/B1/{values['chat URL']}": {},
            # The receiver does not speak Redis's protocol, so these deliveries fail.
            f"rediss://hooks.customer.com:{self.receiver.port}/orders": {
                "authentication": {"login": login},
                "policy_overrides": {"total_timeout": 1},
            },
        }
        for url, options in options_by_url.items():
            create_endpoint(url, ["*"], tenant="acme", **options)
        values["pull token"] = endpoints.create_pull(["*"], tenant="acme").token
        create_endpoint(f"{self.origin}/beta", ["*"], tenant="beta")
        with suppress(InvalidRequest):  # The project forgets beta's tenant.
            create_endpoint(f"{self.origin}/beta/second", ["*"])
        create_endpoint(f"{self.origin}/platform", ["*"], **FOR_PLATFORM)

    def add_access(self):
        values = self.values
        values["API key"] = key = create_key("platform")
        values["portal link"] = create_portal_link(tenant="acme").url.rstrip("/").rpartition("/")[2]
        login = {"username": "shop", "password": values["topic's password"]}
        subscription = {
            "url": "rediss://hooks.customer.com/orders",
            "event_type": "order.read",
            "tenant_id": "acme",
            "authentication": {"login": login},
        }
        assert post_json("subscriptions", subscription, key).status_code == 201
        RefusedRecord.objects.create(
            subscription=TopicSubscription.objects.get(),
            body=b"{",
            reason="is not JSON",
            size=1,
            refused_at=timezone.now(),
        )
        event = {"type": "order.shipped", "data": {"note": values["beta's forged event"]}}
        post_json("events", event, create_key("tenant:beta"))

    def connect_tickets(self, author):
        """Connect a model that has rows of both tenants, and send acme's to one endpoint."""
        options = {"backfill": True} if hasattr(endpoints, "backfill") else {}
        for tenant in ("acme", "beta") if options else ():
            title = self.values[f"{tenant}'s existing row"]
            email = self.values["personal field of an existing row"] if tenant == "acme" else ""
            Ticket.objects.create(tenant=tenant, title=title, email=email, author=author)
        events = {"created": "ticket.created"}
        connect_model(Ticket, events=events, serializer=TicketSerializer, tenant="tenant", **options)
        if options:
            endpoints.backfill(Endpoint.objects.get(url=f"{self.origin}/header"))
            inline.run_jobs()

    def emit_events(self):
        values = self.values
        event_type("order.paid", personal=["email"])
        event_type("ticket.escalated", schema=TicketSerializer, personal=["email"])
        author = User.objects.create_user("author", password="a password")
        self.connect_tickets(author)
        values["password hash"] = author.password.rpartition("$")[2]
        order = {
            "note": values["acme's data"],
            "card": values["dropped value"],
            "phone": values["hashed value"],
            "email": values["personal field"],
        }
        with transaction.atomic():
            emit("order.paid", order, tenant="acme")
            emit("order.paid", {"note": values["beta's data"]}, tenant="beta")
            misspelled = {
                "card": values["dropped value of a misspelled type"],
                "email": values["personal field of a misspelled type"],
            }
            emit("order.payed", misspelled, tenant="acme")
            text = {
                "card": values["dropped value in JSON text"],
                "email": values["personal field in JSON text"],
            }
            with suppress(InvalidEvent):
                emit("order.paid", json.dumps(text), tenant="acme")
            Ticket.objects.create(tenant="acme", email=values["personal field of a model"], author=author)
        inline.run()
        Delivery.objects.filter(state="pending").update(due_at=timezone.now())
        inline.run()
        for endpoint in Endpoint.objects.all():
            endpoints.test(endpoint)
        endpoints.recover(Endpoint.objects.earliest("pk"), timezone.now() - timedelta(hours=1))
        inline.run()
        with transaction.atomic():
            emit("order.paid", order, tenant="acme", deliver_at=timezone.now() + timedelta(days=1))

    def read_samples(self):
        """Samples have readers of their own, because they must show less than the same keys can read."""
        for owner, scope in (("acme", "tenant:acme"), ("beta", "tenant:beta"), ("platform", "platform")):
            headers = {"Authorization": f"Bearer {create_key(scope, 'webhooks:read')}"}
            for name in ("order.paid", "order.payed", "ticket.created", "ticket.escalated"):
                response = Client().get(f"/webhooks/v1/event-types/{name}/samples", headers=headers)
                self.outputs.add(f"samples for {owner}", name, response.content)

    def receive_from_provider(self):
        @webhook_handler("github")
        def fail(webhook):
            raise RuntimeError("The handler has a bug.")

        body = json.dumps({"note": self.values["provider's data"]}).encode()
        signature = hmac.new(self.values["provider's secret"].encode(), body, "sha256").hexdigest()
        for digest, status in ((signature, 200), ("0" * 64, 401)):
            headers = {
                "X-GitHub-Event": "push",
                "X-GitHub-Delivery": "1",
                "X-Hub-Signature-256": f"sha256={digest}",
            }
            assert (
                Client().post("/in/github/", body, "application/json", headers=headers).status_code == status
            )
        inline.run_jobs()

    def cause_errors(self, settings):
        """Fail in the project's own view, and in the app while it holds secrets."""
        values = self.values
        proxy_url = "http://shop:{}@proxy.example.com:3128".format(values["proxy's password"])
        with override_settings(WEBHOOKS={**settings, "PROXY_URL": proxy_url}):
            assert Client(raise_request_exception=False).get("/fail/").status_code == 500
        endpoint = {
            "url": "{}/plain/{}?token={}".format(self.origin, values["URL's path"], values["URL's query"]),
            "events": ["*"],
            "tenant_id": "acme",
            "headers": [{"name": "Authorization", "value": values["secret header"]}],
        }
        with mock.patch.object(Endpoint, "save", side_effect=OperationalError):
            assert post_json("webhooks", endpoint, values["API key"]).status_code >= 500

    def report(self):
        """Send the alerts and emails, and run the commands that report on the installation."""
        send_notifications()
        # An alert is sent once its cause has lasted for a while, and a heartbeat only if workers are running.
        Alert.objects.update(since=timezone.now() - timedelta(hours=1))
        PipelineLock.objects.filter(name__startswith="alerts:").delete()
        with mock.patch("webhooks_app.ops.heartbeat.find_outages", return_value=[]):
            send_notifications()
        for arguments in (("doctor",), ("reseal",), ("prune",), ("apikey", "list")):
            name = f"webhooks_{arguments[0]}"
            assert name in get_commands()
            self.outputs.add("command", name, run_command(name, *arguments[1:]))
        metrics = Client().get(
            "/webhooks/v1/metrics", headers={"Authorization": f"Bearer {self.values['API key']}"}
        )
        assert metrics.status_code == 200
        self.outputs.add("metrics", "", metrics.content)

    def send_own_request(self, bundle):
        """Send a request as the project would, and return whether it was traced."""
        with requests.Session() as session:
            session.trust_env = False
            session.post(f"{self.receiver.origin}/heartbeat/own", verify=bundle, timeout=30)
        return any("/heartbeat/own" in span.to_json() for span in self.outputs.list_spans())

    def collect(self):
        """Add the requests, the emails and the app's tables to the outputs."""
        assert Attempt.objects.filter(status="failed").exists()
        for post in self.receiver.posts:
            text = f"{post.path} {post.headers}".encode() + post.body
            name = self._name_receiver(post)
            self.outputs.add(f"receiver {name}", "a request", text)
            if name == "decoding":
                self.outputs.add(f"receiver {name}", "a credential", decode_credential(post))
        for message in mail.outbox:
            for address in message.to:
                texts = [message.subject, message.body, *map(str, getattr(message, "alternatives", ()))]
                self.outputs.add(f"email to {address.partition('@')[0]}", message.subject, " ".join(texts))
        for name, rows in tables(without=["auth_user"]).items():
            self.outputs.add("dump", name, rows)
