"""Request every route of the app as every user. A route that is added to a URLconf is included."""

import json
import re
from collections import defaultdict
from contextlib import contextmanager
from html import unescape
from urllib.parse import urljoin, urlsplit

from django.apps import apps
from django.conf import settings
from django.contrib.auth.models import Permission, User
from django.db import connection, transaction
from django.test import Client
from django.urls import Resolver404, URLResolver, get_resolver, resolve
from django.utils.regex_helper import normalize

from webhooks_app.admin.endpoint_actions import ACTIONS
from webhooks_app.models import Attempt, Delivery, Endpoint, Event, OutboxEntry
from webhooks_app.portal import webhooks as portal_webhooks

from .installation import create_key

_ID = re.compile(rb"\b(?:evt|whk|dlv|att)_\w{20,}")
# Values for the arguments that are not the ID of a row.
_WORDS = {
    "verb": [*ACTIONS, *portal_webhooks._ACTIONS, *portal_webhooks._TEST_ACTIONS],
    "table": ["deliveries", "attempts"],
    "file_format": ["csv", "jsonl"],
    "app_label": ["webhooks_app"],
    "name": ["ticket.escalated", "ticket.created", "order.paid", "order.payed"],
    "token": ["unknown"],
    "provider": ["github"],
    "tenant": ["acme"],
}
# A search or a filter must not confirm a guess of these.
_GUESSED = ("dropped value", "URL's query", "acme's data")


def build_client(name):
    """Return a client for one of `markers.USERS`."""
    client = Client(raise_request_exception=False)
    if "key" in name:
        scope = {"platform": "platform", "partner": "partner:reseller"}.get(name.split()[0])
        permission = "webhooks:read" if name.endswith("reads") else "webhooks:manage"
        client.defaults["HTTP_AUTHORIZATION"] = (
            f"Bearer {create_key(scope or f'tenant:{name[:4]}', permission)}"
        )
    elif name.endswith("schema"):
        customer = apps.get_model("customers.Customer")(schema_name="beta")
        customer.save(verbosity=0)
        client.defaults["HTTP_HOST"] = customer.domains.create(domain="beta.testserver").domain
        with customer:
            client.force_login(User.objects.create_superuser("owner"))
    elif name != "anonymous":
        user = User.objects.create(
            username=name, is_staff=" user" not in name, is_superuser=name == "superuser"
        )
        views = Permission.objects.filter(
            content_type__app_label="webhooks_app", codename__startswith="view_"
        )
        if name.startswith("staff"):
            user.user_permissions.set(
                views.exclude(codename="view_event") if name.endswith("events") else views
            )
        client.force_login(user)
    return client


def list_templates(resolver=None, prefix=""):
    """Yield each route's path, with placeholders such as `%(id)s`, and the names of its arguments."""
    for pattern in (resolver or get_resolver()).url_patterns:
        regex = prefix + pattern.pattern.regex.pattern.removeprefix("^")
        if isinstance(pattern, URLResolver):
            yield from list_templates(pattern, regex)
        elif pattern.name and not re.match(r"admin/(?!webhooks_app/|\(\?P<app_label>)", regex):
            template, names = normalize(regex)[0]
            yield f"/{template}", names


def _list_rows():
    """Return the rows of every model that have markers. The first two endpoints are one of each kind."""
    order = Event.objects.filter(type="order.paid", tenant_id="acme").earliest("pk")
    selections = {
        Attempt: Attempt.objects.filter(event_id=order.public_id, number=1)
        | Attempt.objects.filter(trigger="test"),
        Delivery: Delivery.objects.filter(event=order)
        | Delivery.objects.filter(endpoint=Endpoint.objects.earliest("pk"))
        | Delivery.objects.filter(endpoint__tenant_id="beta"),
        Endpoint: sorted(Endpoint.objects.order_by("pk"), key=lambda row: row.pk > 1 and not row.pull),
        Event: Event.objects.exclude(type__startswith="webhook."),
        OutboxEntry: OutboxEntry.objects.all(),
    }
    models = apps.get_app_config("webhooks_app").get_models()
    return {model: list(selections.get(model, model.objects.order_by("pk")[:2])) for model in models}


class Crawler:
    """Finds the URLs that exist for a privileged user, and then requests them as the others."""

    def __init__(self, values, outputs, users):
        self.values = values
        self.outputs = outputs
        self.clients = {
            name: build_client(name) for name in sorted({*users, "superuser", "platform key", "acme user"})
        }
        self.users = users
        self.rows = _list_rows()
        self.ids = defaultdict(list)
        for row in (row for rows in self.rows.values() for row in rows):
            if public_id := getattr(row, "public_id", None) or getattr(row, "event_id", None):
                self.ids[str(public_id).partition("_")[0]].append(public_id)
        paths = json.loads(Client().get("/webhooks/v1/openapi.json").content)["paths"]
        self.operations = {
            "/webhooks" + re.sub(r"{(\w+)}", r"%(\1)s", path): methods for path, methods in paths.items()
        }

    def run(self):
        """Request everything, and return the routes for which no arguments were found."""
        unreached = []
        for template, names in list_templates():
            urls = list(self._find_urls(template, names))
            if not urls:
                unreached.append(template)
            for index, url in enumerate(urls):
                # Every row is read. A change is tried on the first rows, and for each verb.
                self._visit(template, url, with_changes=index < 2 or "verb" in names)
            if urls and names in ([], ["id"]):
                self._guess(template, urls[0])
        return unreached

    def _choose_guide(self, url):
        return {"admin": "superuser", "portal": "acme user"}.get(url.split("/")[1], "platform key")

    def _find_urls(self, template, names):
        if template.startswith("/admin/") and (model := self._find_model(template)):
            rows = self.rows[model]
            groups = [[str(row.pk) for row in rows], [getattr(row, "public_id", row.pk) for row in rows]]
            groups.append(self.ids["evt"])
        else:
            groups = list(self.ids.values())
        options = [{}]
        for name in (name for name in names if name in _WORDS):
            options = [{**option, name: word} for option in options for word in _WORDS[name]]
        id_names = [name for name in names if name not in _WORDS]
        for option in options:
            if not id_names:
                yield template % option
                continue
            for group in groups:
                urls = [template % {**option, **dict.fromkeys(id_names, key)} for key in group]
                urls = urls[:1] if "verb" in names else urls
                if any(self._exists(template, url) for url in urls[:2]):
                    yield from urls
                    break

    def _find_model(self, template):
        name = template.split("/")[3]
        return next((model for model in self.rows if model._meta.model_name == name), None)

    def _exists(self, template, url):
        try:
            resolve(url)
        except Resolver404:
            return False
        method, body = self._list_requests(template)[0]
        response = self._send(self._choose_guide(url), method, url, body)
        if response.status_code == 405:
            response = self._send(self._choose_guide(url), "POST", url, None)
        # The admin redirects to its index if a row does not exist.
        return response.status_code != 404 and response.get("Location") != "/admin/"

    def _list_requests(self, template):
        """Return the methods of a route, each with a body. The API's bodies are its documented examples."""
        if template not in self.operations:
            return [("GET", None), ("POST", None)]
        return [
            (
                method.upper(),
                operation.get("requestBody", {})
                .get("content", {})
                .get("application/json", {})
                .get("example"),
            )
            for method, operation in self.operations[template].items()
        ]

    def _list_users(self, url):
        """Return the users that can log in to an interface. Anonymous requests stand for the others."""
        interface = url.split("/")[1]
        kinds = {"admin": ("staff", "superuser"), "portal": (" user", "schema")}.get(interface, ("",))
        return [name for name in self.users if name == "anonymous" or any(kind in name for kind in kinds)]

    def _visit(self, template, url, *, with_changes):
        requests = [
            (method, url, body)
            for method, body in self._list_requests(template)
            if with_changes or method == "GET"
        ]
        if not template.startswith("/webhooks/") and with_changes:
            requests += [("GET", link, None) for link in self._find_tabs(url)]
        for user in self._list_users(url):
            for method, target, body in requests:
                self._send(user, method, target, body)

    def _find_tabs(self, url):
        """Return one link for each parameter with which a page links to itself, such as `?tab=settings`."""
        page = self._send(self._choose_guide(url), "GET", url, None).getvalue().decode(errors="replace")
        links = (urljoin(url, unescape(link)) for link in re.findall(r'href="([^"#]*\?[^"#]+)', page))
        own_links = (link for link in links if urlsplit(link).path == url)
        return {urlsplit(link).query.partition("=")[0]: link for link in own_links}.values()

    def _guess(self, template, url):
        """Report a marker as read if the response to a right guess differs from that to a wrong one."""
        for user in self._list_users(url):
            wrong = self._try_guess(user, template, url, "0" * 32)
            for name in _GUESSED if wrong is not None else ():
                if self._try_guess(user, template, url, self.values[name]) != wrong:
                    self.outputs.add(user, f"a guess at {url}", self.values[name])

    def _try_guess(self, user, template, url, text):
        if template.endswith("/preview-filter"):
            body = {"filter": {"$or": [{"data.card": text}, {"data.note": text}]}}
            response = self._send(user, "POST", url, body, is_kept=False)
            return response.getvalue().replace(text.encode(), b"") if response.status_code == 200 else None
        response = self._send(user, "GET", f"{url}?q={text}", None, is_kept=False)
        return set(_ID.findall(response.getvalue())) if response.status_code == 200 else None

    def _send(self, user, method, url, body, *, is_kept=True):
        content = "" if body is None else json.dumps(body)
        content_type = (
            "application/json" if url.startswith("/webhooks/") else "application/x-www-form-urlencoded"
        )
        with _rolled_back():
            response = self.clients[user].generic(method, url, content, content_type)
            text = response.getvalue()
        if response.streaming:
            response.streaming_content = [text]
        if is_kept:
            self.outputs.add(user, f"{method} {url}", str(response.headers).encode() + text)
        return response


@contextmanager
def _rolled_back():
    """Undo a request, as Django's TestCase does."""
    block = transaction.atomic()
    block._from_testcase = True
    with block:
        yield
        transaction.set_rollback(True)
    if settings.HAS_SCHEMAS:
        connection.set_schema_to_public()
