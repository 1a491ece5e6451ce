"""Follow every link and submit every form under a prefix. Nothing may leave its organization."""

import re
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from django.contrib.auth.models import User
from django.test import Client
from django.urls import resolve
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.every import offer_backfill
from tests.support.net.receiver import Receiver
from tests.support.pages import organizations
from webhooks_app import event_types
from webhooks_app.models import AuditEntry, Delivery, Endpoint, EndpointState, Job
from webhooks_app.portal.urls import urlpatterns

from .browsing import read_forms, read_links

pytestmark = pytest.mark.slow

SLUGS = ("alpha", "beta", "gamma")
PUBLIC_ID = re.compile(r"\b(?:whk|dlv|att|job)_[0-9A-Za-z]{20,}")
# An ID, a secret or a CSRF token can contain a slug by chance.
RANDOM_TEXT = re.compile(r"[0-9A-Za-z]{20,}")


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(autouse=True)
def _project(settings, monkeypatch, receiver):
    settings.ROOT_URLCONF = organizations.__name__
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        **organizations.SETTINGS,
        "QUEUE": "poll",
        "REQUIRE_HTTPS": False,
        "EXTRA_PORTS": [receiver.port],
        "PULL_ENDPOINTS": True,
        "SOURCE_ADDRESSES": ["203.0.113.7"],
        "API_RATE_LIMITS": {},
        "PAYLOAD_CONVERTER": "tests.support.renamed_fields.convert",
    }
    event_types.event_type(
        "order.paid", example={"n": 1}, version=2, previous_schemas={1: {"type": "object"}}
    )
    # Each list has a second page.
    monkeypatch.setattr("webhooks_app.portal.webhooks.PAGE_SIZE", 2)
    monkeypatch.setattr("webhooks_app.portal.deliveries.PAGE_SIZE", 1)
    for slug in SLUGS:
        fill(slug, f"http://x.hooks.test:{receiver.port}/{slug}")


@pytest.fixture
def client():
    client = Client(enforce_csrf_checks=True)
    client.force_login(User.objects.create(username="jo"))
    return client


def fill(slug, url):
    """Create an endpoint that has missed events, a pull endpoint and a paused, disabled one."""
    tenant = f"t-{slug}"
    now = timezone.now()
    stopped = rows.endpoint(tenant, url=f"{url}/stopped", description=f"Secret of {slug}")
    EndpointState.objects.filter(pk=stopped.pk).update(paused_at=now, enabled=False, disabled_at=now)
    rows.endpoint(tenant, url=None, pull=True, description=f"Secret of {slug}")
    endpoint = rows.endpoint(tenant, url=url, description=f"Secret of {slug}")
    for _ in range(2):
        event = rows.event(tenant, occurred_at=now, recorded_at=now)
        delivery = rows.delivery(endpoint, event, occurred_at=now, created_at=now, attempts=1)
        rows.attempt(endpoint, delivery, error="status_5xx", http_status=500, status="failed", created_at=now)
    Delivery.objects.filter(endpoint=endpoint).update(
        state="exhausted", last_error="status_5xx", finished_at=now
    )


def read_rows(slug):
    """Return everything that a visit could change in an organization."""
    tenant = f"t-{slug}"
    tables = (
        Endpoint.objects.filter(tenant_id=tenant),
        EndpointState.objects.filter(endpoint__tenant_id=tenant),
        Delivery.objects.filter(endpoint__tenant_id=tenant),
        Job.objects.filter(tenant_id=tenant),
        AuditEntry.objects.filter(tenant_id=tenant),
    )
    return [list(table.order_by("pk").values()) for table in tables]


def describe(method, url, values=()):
    """Return what makes a request differ from others, ignoring IDs and the values of parameters."""
    parts = urlsplit(url)
    names = {name for name, value in parse_qsl(parts.query) if value} | {"check", "confirmed"} & set(values)
    return method, PUBLIC_ID.sub("ID", parts.path), frozenset(names)


class Crawler:
    def __init__(self, client, slug, typed):
        self.client = client
        self.slug = slug
        self.typed = typed
        self.home = f"/orgs/{slug}/portal/"
        self.links = [self.home]
        self.forms = []
        self.seen = set()
        self.requests = []

    def run(self):
        while self.links or self.forms:
            if self.links:
                self.follow(self.links.pop(0))
            else:
                # Actions that stop an endpoint come last, so that the other forms still apply.
                self.forms.sort(key=lambda form: (form.url.endswith("delete/"), "turn-off" in form.url))
                self.submit(self.forms.pop(0))

    def is_new(self, url, *keys):
        assert url.startswith(self.home), f"{url} leaves {self.slug}"
        is_new = not self.seen.issuperset(keys)
        self.seen.update(keys)
        return is_new

    def follow(self, url):
        method, path, names = describe("get", url)
        # Each endpoint's own page has other actions. Elsewhere, a parameter needs only one visit per route.
        is_endpoint = resolve(urlsplit(url).path).url_name == "webhook" and not names
        keys = [url] if is_endpoint else [(method, path, name) for name in names or [""]]
        if self.is_new(url, *keys):
            self.read("get", url, {}, self.client.get(url))

    def submit(self, form):
        if self.is_new(form.url, describe(*form)):
            values = {name: value or self.typed.get(name, "") for name, value in form.values.items()}
            values = {"events": "order.paid", "overlap": "24", **values}
            self.read("post", form.url, values, self.client.post(form.url, values))

    def read(self, method, url, values, response):
        self.requests.append((method, url, values, response.status_code))
        assert response.status_code in (200, 302, 400, 403, 409), url
        if response.status_code == 302:
            self.links.append(response["Location"])
            return
        text = response.getvalue().decode()
        for other in set(SLUGS) - {self.slug}:
            assert other not in RANDOM_TEXT.sub(" ", text).lower().replace("alphanumeric", ""), url
        # This includes the URLs in code samples.
        assert set(re.findall(r"/(orgs/[^/]*|current)/(?:portal|api)/", text)) <= {f"orgs/{self.slug}"}
        if not response["Content-Type"].startswith("text/html"):
            return
        self.links += [link for link in read_links(text, url) if not urlsplit(link).netloc]
        for form in read_forms(text, url):
            if form.method == "post":
                self.forms.append(form)
            else:
                self.links.append(f"{urlsplit(form.url).path}?{urlencode(form.values, doseq=True)}")
        if method == "get" and (token := re.search(r'data-token="([^"]+)"', text)):
            assert self.client.get(url, headers={"Webhooks-Poll": token[1]}).status_code == 204

    def list_routes(self, method):
        requests = [request for request in self.requests if request[0] == method and request[3] < 400]
        return {resolve(urlsplit(url).path).url_name for _, url, _, _ in requests}


def test_nothing_leaves_its_organization(client, receiver, monkeypatch):
    offer_backfill(monkeypatch, "order.paid")
    before = {slug: read_rows(slug) for slug in SLUGS}
    since = f"{timezone.localtime():%Y-%m-%d}T00:00"
    typed = {"url": f"http://x.hooks.test:{receiver.port}/alpha/new", "since": since}

    reader = Crawler(client, "beta", typed)
    reader.run()
    assert {"webhooks", "webhook", "deliveries", "delivery", "export"} <= reader.list_routes("get")
    assert {slug: read_rows(slug) for slug in SLUGS} == before

    manager = Crawler(client, "alpha", typed)
    manager.run()
    visited = manager.list_routes("get") | manager.list_routes("post")
    assert visited == {pattern.name for pattern in urlpatterns} - {"enter"}
    posted = {"add", "settings", "secret", "consumer", "recover", "replay", "resend", "example", "act"}
    posted |= {"backfill", "backfill_progress", "versions"}
    assert posted | {"deliveries", "webhook", "recovery", "expire_secret"} == manager.list_routes("post")
    assert any("page=2" in url for _, url, _, _ in manager.requests)
    assert Endpoint.objects.filter(tenant_id="t-alpha", url__endswith="/alpha/new").exists()
    after = read_rows("alpha")

    # Repeat the requests under the other prefixes, both with and without the form's account.
    for method, url, values, _ in manager.requests:
        unmarked = {name: value for name, value in values.items() if name != "webhooks_account"}
        for slug in ("beta", "gamma"):
            moved = url.replace("/alpha/", f"/{slug}/", 1)
            if method == "post":
                assert client.post(moved, values).status_code == 403, moved
                response = client.post(moved, unmarked)
                is_unselected = response.get("Location", "").endswith("done=none_selected")
                assert is_unselected or response.status_code in (200, 400, 403, 404), moved
            elif "addresses" not in url and (slug == "gamma" or PUBLIC_ID.search(urlsplit(url).path)):
                assert client.get(moved).status_code in (403, 404), moved

    assert {slug: read_rows(slug) for slug in SLUGS} == {**before, "alpha": after}
    assert {post.path.strip("/").split("/")[0] for post in receiver.posts} == {"alpha"}
