"""The portal's and the admin's pages for pull endpoints, and the sample consumers as real processes."""

import html
import os
import random
import re
import shutil
import subprocess
import sys

import pytest
from django.core.servers.basehttp import WSGIRequestHandler
from django.db import transaction
from django.urls import reverse

from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import finishing_requests, wait_for
from webhooks_app import emit_many, endpoints
from webhooks_app.actions.endpoints.pull import find_token_endpoint
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState
from webhooks_app.worker import inline

from .browsing import read_forms


@pytest.fixture(autouse=True)
def _pull_endpoints(settings, _resolver):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PULL_ENDPOINTS": True, "PULL_ACK_SECONDS": 1}


def find_token(response):
    return re.search(r"whpull_[\w-]{43}", response.text)[0]


def send(count):
    with transaction.atomic():
        refs = emit_many({"type": "order.paid", "data": {"n": n}, "tenant": "acme"} for n in range(count))
    inline.run()
    return {ref.id for ref in refs}


def test_option_is_hidden_unless_the_project_opts_in(visitor, settings):
    customer = visitor("jo@acme")
    assert "Add a pull endpoint" in customer.get("/portal/add/").text
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PULL_ENDPOINTS": False}
    page = customer.get("/portal/add/?pull=1").text
    assert "pull endpoint" not in page
    assert 'name="url"' in page


@pytest.mark.parametrize("query", ["", "?pull=1"])
@pytest.mark.parametrize("url", ["/portal/add/", "/admin/webhooks_app/endpoint/add/"])
def test_switching_the_kind_of_endpoint_keeps_the_input(visitor, admin_client, url, query):
    client = admin_client if "admin" in url else visitor("jo@acme")
    typed = {"url": "https://x.hooks.test/in", "description": "Order sync", "events": ["*"]}
    page = client.post(url + query, {**typed, "tenant_id": "acme", "switch_to": "pull"})
    assert page.context["form"].is_pull
    assert not page.context["form"].errors
    [*_, back] = (form for form in read_forms(page.text, url) if form.values.get("switch_to") == "url")
    page = client.post(url + query, back.values)
    assert not Endpoint.objects.exists()

    # Pressing Enter activates the first button.
    first, *_ = (form for form in read_forms(page.text, url) if "description" in form.values)
    client.post(url + query, first.values)
    assert Endpoint.objects.values("tenant_id", *typed).get() == {**typed, "tenant_id": "acme"}


def test_customer_manages_a_pull_endpoint(visitor):
    customer = visitor("jo@acme")
    assert 'name="url"' not in customer.get("/portal/add/?pull=1").text
    assert customer.post("/portal/add/", {"pull": "1"}).context["form"].errors.keys() == {"events"}
    token = find_token(customer.post("/portal/add/", {"pull": "1", "events": ["*"]}))
    endpoint = Endpoint.objects.get()
    page = f"/portal/{endpoint.public_id}/"
    assert find_token_endpoint(endpoint.public_id, token) == endpoint
    assert "whpull_" not in customer.get(f"{page}consumer/").text
    assert visitor("al@acme!").post(f"{page}consumer/").status_code == 403
    assert visitor("ed@other").post(f"{page}consumer/").status_code == 404
    assert find_token_endpoint(endpoint.public_id, find_token(customer.post(f"{page}consumer/"))) == endpoint
    assert find_token_endpoint(endpoint.public_id, token) is None

    changes = {"description": "Shop", "events": ["*"], "seen": endpoints.get(endpoint).revision}
    assert customer.post(f"{page}settings/", changes).status_code == 302
    assert "waiting for your consumer" in customer.post(f"{page}test/", follow=True).text
    send(1)
    messages = endpoints.pull(endpoint)
    endpoints.ack(endpoint, [message.id for message in messages])
    assert len(messages) == 2
    for message in messages:
        assert customer.get(f"/portal/deliveries/{message.id}/").status_code == 200
    assert customer.post(f"/portal/deliveries/{messages[1].id}/resend/", follow=True).status_code == 200
    assert [message.id for message in endpoints.pull(endpoint)] == [messages[1].id]
    EndpointState.objects.update(health_warning="not_polled")
    for url in ("/portal/", page, f"{page}?period=24h", f"{page}missed/"):
        assert "Not polled" in customer.get(url).text


def test_operator_manages_a_pull_endpoint(admin_client):
    add_url = reverse("admin:webhooks_app_endpoint_add")
    assert 'name="url"' not in admin_client.get(f"{add_url}?pull=1").text
    values = {"pull": "1", "tenant_id": "acme", "events": ["*"], "enabled": "on"}
    token = find_token(admin_client.post(add_url, values))
    endpoint = Endpoint.objects.get()
    assert find_token_endpoint(endpoint.public_id, token) == endpoint
    rotated = admin_client.post(
        reverse("admin:webhooks_app_endpoint_verb", args=[endpoint.pk, "rotate-token"])
    )
    assert find_token_endpoint(endpoint.public_id, find_token(rotated)) == endpoint
    test_url = reverse("admin:webhooks_app_endpoint_verb", args=[endpoint.pk, "test"])
    assert "waiting for the consumer" in admin_client.post(test_url, follow=True).text
    endpoints.ack(endpoint, [message.id for message in endpoints.pull(endpoint)])
    for row in (Delivery.objects.get(), *Attempt.objects.all()):
        url = reverse(f"admin:webhooks_app_{row._meta.model_name}_change", args=[row.pk])
        assert admin_client.get(url, follow=True).status_code == 200
    EndpointState.objects.update(health_warning="not_polled")
    page = reverse("admin:webhooks_app_endpoint_change", args=[endpoint.pk])
    for url in (reverse("admin:webhooks_app_endpoint_changelist"), page, f"{page}?tab=settings"):
        assert "Not polled" in admin_client.get(url).text


@pytest.fixture
def samples(visitor, live_server, settings, monkeypatch):
    """The Python and curl samples of a new endpoint as the portal shows them, and their environment."""
    monkeypatch.setattr(WSGIRequestHandler, "disable_nagle_algorithm", True)
    policy = {"waits": [1] * 25}
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": live_server.url}
    endpoint, secret, token = endpoints.create_pull(["order.*"], "acme", policy_overrides=policy)
    page = visitor("jo@acme").get(f"/portal/{endpoint.public_id}/consumer/").text
    python, curl = map(html.unescape, re.findall(r"<pre[^>]*>(.*?)</pre>", page, re.DOTALL))
    with finishing_requests():
        yield python, curl, {**os.environ, "PULL_TOKEN": token, "WEBHOOK_SECRET": secret, "no_proxy": "*"}


@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("jq")), reason="needs curl and jq")
@pytest.mark.django_db(transaction=True)
def test_curl_sample(samples, tmp_path):
    _, script, environment = samples
    send(2)
    subprocess.run(["sh", "-ec", script], env=environment, cwd=tmp_path, check=True, timeout=TIMEOUT_SECONDS)
    assert list(Delivery.objects.values_list("state", flat=True)) == ["delivered"] * 2


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("count", "kills"), [(300, 2), pytest.param(10_000, 20, marks=pytest.mark.chaos)])
def test_consumer_that_is_killed_repeatedly_verifies_every_event(samples, count, kills):
    """The sample prints an event only after it has verified the signature."""
    script, _, environment = samples
    emitted = send(count)
    received = set()
    chance = random.Random(1)
    for round_number in range(kills + 1):
        command = [sys.executable, "-c", script]
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as consumer:
            try:
                is_last = round_number == kills
                for _ in range(10 * count if is_last else chance.randint(1, count // (kills + 2))):
                    if received == emitted:
                        break
                    received.add(consumer.stdout.readline().split()[0])
                if is_last:
                    wait_for(lambda: not Delivery.objects.exclude(state="delivered").exists())
            finally:
                consumer.kill()
            received.update(line.split()[0] for line in consumer.stdout)
    assert received == emitted
    assert set(Attempt.objects.values_list("error", flat=True)) <= {"", "timeout"}
