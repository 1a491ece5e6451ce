"""Requests that wait for other servers, under Gunicorn: with Django's connection pool, and with gevent."""

import html
import json
import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack, closing, contextmanager
from urllib.parse import urlsplit

import pytest
import requests
from django.db import connection, transaction
from django.test import Client

from tests.e2e.choice import Choice
from tests.e2e.processes import Process
from tests.support.net.names import NameServer
from tests.support.net.receiver import Receiver, Reply
from tests.support.pages import rows
from tests.support.pages.admin import fields_of, settings_url, verb_url
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import emit, emit_many, endpoints
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.models import Attempt, Delivery, Endpoint, TopicSubscription
from webhooks_app.pipeline.fan_out.batch import fan_out_batch
from webhooks_app.worker import inline

pytestmark = [pytest.mark.pg, pytest.mark.django_db(transaction=True)]

ADMIN = "/admin/webhooks_app"
API = "/webhooks/v1"
CSRF_TOKEN = "t" * 32


class Gunicorn(Process):
    name = "gunicorn"
    ready_mark = "Booting worker"

    def __init__(self, folder, arguments, site):
        environment = {"DJANGO_SETTINGS_MODULE": "tests.e2e.web_settings", "WEB_SITE": json.dumps(site)}
        super().__init__(folder, Choice(), environment=environment)
        self._arguments = arguments

    def command(self):
        options = ["--bind=127.0.0.1:0", "--timeout=0", "--no-control-socket", *self._arguments]
        return [sys.executable, "-m", "gunicorn", *options, "django.core.wsgi:get_wsgi_application()"]


class Site:
    """A client that is logged in to the API, the admin and the portal."""

    def __init__(self, server, user):
        self.server = server
        self.url = re.search(r"Listening at: (\S+)", server.text())[1]
        client = Client()
        client.force_login(user)
        self._cookies = {"sessionid": client.session.session_key, "csrftoken": CSRF_TOKEN}
        self._key = create_api_key(
            operator("command", "tests"), scope="platform", permissions=PERMISSIONS
        ).key

    def request(self, method, path, **options):
        return requests.request(method, self.url + path, timeout=TIMEOUT_SECONDS, **options)

    def call(self, path, body=None, method="POST"):
        return self.request(method, API + path, json=body, headers={"Authorization": f"Bearer {self._key}"})

    def post(self, path, **values):
        return self.request(
            "POST", path, data={**values, "csrfmiddlewaretoken": CSRF_TOKEN}, cookies=self._cookies
        )

    def submit(self, path, **values):
        return self.post(path, **fields_of(self.request("GET", path, cookies=self._cookies).text, **values))


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture
def name_server():
    with closing(NameServer()) as server:
        yield server


@pytest.fixture
def start_site(settings, tmp_path, receiver, name_server, django_user_model):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "TRANSPORT": "auto",
        "QUEUE": "poll",
        "DEV_RECEIVERS": True,
        "TOPIC_SOURCES": ["redis"],
        "DESTINATIONS": ["redis"],
        "STATIC_HOSTS": {"*.e2e": ["127.0.0.1"]},
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    user = django_user_model.objects.create_superuser("jo@acme")

    def start(*arguments, **database):
        site = {
            "database": {"NAME": connection.settings_dict["NAME"], **database},
            "webhooks": settings.WEBHOOKS,
            "name_server": name_server.address,
        }
        server = Gunicorn(tmp_path, arguments, site)
        stack.callback(server.close)
        return Site(server.start(), user)

    with ExitStack() as stack:
        yield start


def create_delivery(url):
    endpoint = rows.endpoint(url=url, tenant_id="acme", events=["order.*"])
    with transaction.atomic():
        emit("order.paid", {"id": 1}, tenant="acme")
    fan_out_batch("default", "default", None)
    return Delivery.objects.get(endpoint=endpoint)


def list_sending_requests(site, delivery):
    endpoint = delivery.endpoint
    return {
        "API test": lambda: site.call(f"/webhooks/{endpoint.public_id}/test"),
        "API resend": lambda: site.call(f"/deliveries/{delivery.public_id}/resend"),
        "admin test": lambda: site.post(verb_url(endpoint.pk, "test")),
        "admin resend": lambda: site.post(
            f"{ADMIN}/delivery/", action="send_once", _selected_action=delivery.pk
        ),
        "portal test": lambda: site.post(f"/portal/{endpoint.public_id}/test/"),
        "portal resend": lambda: site.post(f"/portal/deliveries/{delivery.public_id}/resend/"),
    }


def list_resolving_requests(site, endpoint):
    def url(name):
        return f"https://{name}.customer.com/in"

    def oauth(name):
        return {"oauth": {"token_url": url(name), "client_id": "shop", "client_secret": "hush"}}

    form = {"tenant_id": "acme", "events_typed": "order.*"}
    path = f"/webhooks/{endpoint.public_id}"
    return {
        "API create": lambda: site.call("/webhooks", {"url": url("a"), "events": ["*"], "tenant_id": "acme"}),
        "API update": lambda: site.call(path, {"url": url("b")}, "PATCH"),
        "API topic": lambda: site.call("/subscriptions", {"url": "rediss://d.customer.com/orders"}),
        "admin create": lambda: site.submit(f"{ADMIN}/endpoint/add/", url=url("e"), **form),
        "admin update": lambda: site.submit(settings_url(endpoint.pk), url=url("f")),
        "admin topic": lambda: site.submit(
            f"{ADMIN}/topicsubscription/add/", url="rediss://g.customer.com/a"
        ),
        "portal check": lambda: site.submit("/portal/add/", url=url("h"), check="1", **form),
        "portal create": lambda: site.submit("/portal/add/", url=url("i"), **form),
        "portal update": lambda: site.submit(f"/portal/{endpoint.public_id}/settings/", url=url("j")),
        "API token URL": lambda: site.call(path, {"authentication": oauth("c")}, "PATCH"),
    }


def test_waiting_request_holds_no_pooled_connection(start_site, receiver, name_server):
    site = start_site("--threads=8", ATOMIC_REQUESTS=True, OPTIONS={"pool": {"min_size": 1, "max_size": 1}})
    observed = []

    def observe():
        observed.append(site.request("GET", "/used-connections").json())
        return Reply()

    receiver.on("a", lambda _: observe())
    name_server.on_query = observe
    delivery = create_delivery(receiver.url("a"))
    endpoint = rows.endpoint(url=receiver.url("b"), tenant_id="acme")
    used = {}
    for name, send in {
        **list_sending_requests(site, delivery),
        **list_resolving_requests(site, endpoint),
    }.items():
        observed.clear()
        response = send()
        assert response.ok, f"{name}: {response.text}\n{site.server.text()}"
        used[name] = set(observed)
    assert used == {name: {0} for name in used}
    assert list(Attempt.objects.values_list("status", flat=True)) == ["succeeded"] * 6
    assert (Endpoint.objects.count(), TopicSubscription.objects.count()) == (5, 2)


def test_gevent_worker_rejects_tests_and_resends_with_the_reason(start_site, receiver, redis_url):
    site = start_site("--worker-class=gevent")
    broker_url = f"redis://broker.e2e:{urlsplit(redis_url).port}/orders"
    for url in (receiver.url("a"), broker_url):
        sending_requests = list_sending_requests(site, create_delivery(url))
        for name, send in sending_requests.items():
            response = send()
            assert response.status_code < 500, f"{name}: {site.server.text()}"
            assert "gevent" in response.text, name
        assert sending_requests["API test"]().json()["code"] == "unsupported_server"
    assert (receiver.posts, Attempt.objects.count()) == ([], 0)


def test_gevent_worker_looks_up_host_names(start_site, receiver, name_server):
    site = start_site("--worker-class=gevent")
    endpoint = rows.endpoint(url=receiver.url("b"), tenant_id="acme")
    for name, send in list_resolving_requests(site, endpoint).items():
        response = send()
        assert response.ok, f"{name}: {response.text}\n{site.server.text()}"
    assert (Endpoint.objects.count(), TopicSubscription.objects.count()) == (4, 2)


@pytest.mark.long
@pytest.mark.parametrize("failure", ["raise ValueError", "no report"])
def test_portal_consumer_recovers_at_full_speed(start_site, settings, tmp_path, failure):
    """With `no report`, the failures reach the app only as timeouts."""
    options = {**settings.WEBHOOKS, "PULL_ENDPOINTS": True, "PULL_ACK_SECONDS": 20}
    options.pop("API_RATE_LIMITS", None)
    settings.WEBHOOKS = options
    site = start_site("--threads=8", CONN_MAX_AGE=60)
    endpoint, secret, token = endpoints.create_pull(["*"], "acme")
    page = site.request("GET", f"/portal/{endpoint.public_id}/consumer/", cookies=site._cookies).text
    sample = html.unescape(re.search(r"(?s)<pre[^>]*>(.*?)</pre>", page)[1])
    assert site.url in sample
    variables = os.environ | {"PULL_TOKEN": token, "WEBHOOK_SECRET": secret, "no_proxy": "*"}

    def send(count):
        with transaction.atomic():
            emit_many({"type": "order.paid", "data": {}, "tenant": "acme"} for _ in range(count))
        inline.run()

    @contextmanager
    def run_consumer(code):
        with (tmp_path / "output").open("w") as output, (tmp_path / "errors").open("w") as errors:
            process = subprocess.Popen(
                [sys.executable, "-c", code], env=variables, stdout=output, stderr=errors
            )
        with process:
            try:
                yield
            finally:
                process.kill()

    send(3_000)
    broken = "def print(*values, **options): raise ValueError\n" + sample
    with run_consumer(broken.replace("failures.items()", "()") if failure == "no report" else broken):
        time.sleep(14)
    time.sleep(40)  # The first retry delay is about 30 seconds.
    send(10)
    started = time.monotonic()
    with run_consumer(sample):
        wait_for(lambda: not Delivery.objects.exclude(state="delivered").exists(), every=0.5)
    print(f"{time.monotonic() - started:.1f} s")
    handled = [line.split()[0] for line in (tmp_path / "output").read_text().splitlines()]
    assert len(handled) == len(set(handled)) == 3_010
    assert Attempt.objects.filter(status="failed").count() > 100
