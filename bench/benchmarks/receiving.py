"""The cost of receiving a provider's webhook, compared with a view that only stores the body."""

import hmac
import json
import time
from collections.abc import Callable, Iterator
from statistics import median
from typing import Any

from django.http import HttpRequest, HttpResponse
from django.test import Client, override_settings
from django.urls import include, path
from django.utils import timezone
from django.views.decorators.csrf import csrf_exempt

from bench.benchmarks import Run
from bench.compat import load_internal
from bench.models import Order
from bench.results import Result, at_most

WARM_UP = 50
SECRET = "whsec_for_measuring"
SETTINGS = {"INBOUND_SECRETS": {"stripe": SECRET}, "QUEUE": "poll", "TESTING": True}


@csrf_exempt
def insert(request: HttpRequest) -> HttpResponse:
    """Store the request body without verifying it."""
    Order.objects.create(name="order", note=request.body.decode(), placed_at=timezone.now())
    return HttpResponse()


inbound_patterns = load_internal("inbound.urls:urlpatterns", "sources.urls:urlpatterns")
urlpatterns = [path("insert/", insert), path("in/", include(inbound_patterns))]


def receiving_overhead(run: Run) -> Iterator[Result]:
    """Call the two views alternately with Django's test client."""
    rounds = run.size(2_000, 500)
    with run.stage(), override_settings(ROOT_URLCONF=__name__, WEBHOOKS=SETTINGS):
        client = Client(SERVER_NAME="localhost")
        durations: dict[str, list[float]] = {"/insert/": [], "/in/stripe/": []}
        for number in range(rounds + WARM_UP):
            for url, times in durations.items():
                elapsed = _timed(lambda url=url, number=number: _send(client, url, number))
                if number >= WARM_UP:
                    times.append(elapsed)
    insert_seconds, receive_seconds = (median(times) for times in durations.values())
    metrics: dict[str, Any] = {
        "rounds": rounds,
        "insert_us": round(insert_seconds * 1e6),
        "receive_us": round(receive_seconds * 1e6),
        "receive_ratio": round(receive_seconds / insert_seconds, 2),
    }
    yield Result("receiving", metrics, (at_most("receive_ratio", 1.5),))


def _timed(work: Callable[[], None]) -> float:
    started = time.perf_counter()
    work()
    return time.perf_counter() - started


def _send(client: Client, url: str, number: int) -> None:
    now = str(int(time.time()))
    body = json.dumps({"id": f"evt_{number}", "type": "invoice.paid", "data": "d" * 1_500}).encode()
    signature = hmac.digest(SECRET.encode(), f"{now}.".encode() + body, "sha256").hex()
    headers = {"stripe-signature": f"t={now},v1={signature}"}
    response = client.post(url, body, content_type="application/json", headers=headers)
    if response.status_code != 200:
        raise RuntimeError(f"{url} returned HTTP {response.status_code}")
