"""API rate limits: buckets, headers, rejections and cache outages."""

import io
import logging
import math
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis
from django.contrib.auth import get_user_model
from django.core.cache import cache
from django.http import HttpResponse
from django.test import Client

from tests.support.api import rows
from tests.support.api.client import Api, check_problem
from tests.support.api.every import authenticated_paths
from webhooks_app import conf
from webhooks_app.actions.access import callers
from webhooks_app.api import throttling
from webhooks_app.exceptions import ConfigurationError

pytestmark = pytest.mark.django_db
Limits = Callable[..., None]


@pytest.fixture(autouse=True)
def frozen_time(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[float]]:
    """Keep the clock at 20 s after a full minute; the list's only item is the time."""
    at = [1_790_000_000.0 // 60 * 60 + 20]
    monkeypatch.setattr(callers, "now_seconds", lambda: at[0])
    monkeypatch.setattr(callers._RequestCounters, "unavailable_until", -math.inf)
    return at


@pytest.fixture
def limits(configure: Any) -> Limits:
    def set_(**values: int | None) -> None:
        everything: dict[str, int | None] = {"key": None, "tenant": None, "partner": None, "operation": None}
        configure(API_RATE_LIMITS=everything | values)

    return set_


def bucket_of(response: HttpResponse) -> str:
    assert (response.status_code, response.json()["code"]) == (429, "rate_limited")
    check_problem(response)
    assert response.json()["retryable"] is True
    return str(response.json()["details"]["bucket"])


def test_per_key_limit(mine: Api, api: Callable[..., Api], limits: Limits, frozen_time: list[float]) -> None:
    limits(key=3)
    left = [mine.get("/webhooks")["RateLimit-Remaining"] for _ in range(3)]
    assert left == ["2", "1", "0"]
    rejected = mine.get("/webhooks")
    assert bucket_of(rejected) == "key"
    limit_headers = {
        name: rejected[name] for name in ("RateLimit-Limit", "RateLimit-Remaining", "RateLimit-Reset")
    }
    assert limit_headers == {"RateLimit-Limit": "3", "RateLimit-Remaining": "0", "RateLimit-Reset": "40"}
    assert rejected["Retry-After"] == "40"
    assert api().get("/webhooks").status_code == 200
    frozen_time[0] += 39.5
    assert mine.get("/webhooks")["Retry-After"] == "1"
    frozen_time[0] += 0.5
    assert mine.get("/webhooks")["RateLimit-Remaining"] == "2"


@pytest.mark.parametrize(("bucket", "scope"), [("tenant", "tenant:a"), ("partner", "partner:p")])
def test_keys_of_one_owner_share_a_limit(
    api: Callable[..., Api], limits: Limits, bucket: str, scope: str
) -> None:
    limits(**{bucket: 2})
    first, second = api(scope), api(scope)
    assert [each.get("/webhooks").status_code for each in (first, second)] == [200, 200]
    assert {bucket_of(each.get("/webhooks")) for each in (first, second)} == {bucket}
    others = [api("tenant:b"), api("partner:q"), api("platform")]
    assert all(each.get("/webhooks").status_code == 200 for each in others)


def test_tenant_and_partner_with_same_id_have_separate_limits(
    api: Callable[..., Api], limits: Limits
) -> None:
    limits(tenant=1, partner=1)
    assert [api(scope).get("/webhooks").status_code for scope in ("tenant:p", "partner:p")] == [200, 200]


def test_costly_operations_have_a_bucket_each(mine: Api, limits: Limits) -> None:
    limits(operation=1, key=100)
    path = f"/webhooks/{rows.endpoint().public_id}"
    costly = {"/test": {}, "/replay": {"event_ids": ["evt_1"]}, "/rotate-secret": {}}
    for verb, body in costly.items():
        assert mine.post(path + verb, body)["RateLimit-Limit"] == "1"
        assert bucket_of(mine.post(path + verb, body)) == "operation"
    assert mine.get(f"{path}/missed").status_code == 200
    assert bucket_of(mine.get(f"{path}/missed")) == "operation"
    create = {"url": "https://x.hooks.test/", "events": ["*"]}
    assert mine.post("/webhooks", create).status_code == 201
    assert bucket_of(mine.post("/webhooks", create)) == "operation"
    for _ in range(3):
        assert mine.get("/webhooks")["RateLimit-Limit"] == "100"
        assert mine.post(f"{path}/pause").status_code == 200


def test_a_large_body_counts_as_many_requests(mine: Api, limits: Limits, frozen_time: list[float]) -> None:
    limits(key=100)
    unit, maximum = throttling.BYTES_PER_REQUEST, 5 * 1024 * 1024
    # An oversized body is not read.
    for size, weight in {1: 1, unit: 1, unit + 1: 2, maximum: 80, maximum + 1: 1}.items():
        assert mine.post("/events/batch", b"[" * size)["RateLimit-Remaining"] == str(100 - weight)
        frozen_time[0] += 60


def test_a_chunked_body_counts_by_its_size_and_is_not_read_past_the_rate_limit(mine, limits):
    limits(key=5)
    for status, remaining in ((400, "2"), (400, "0"), (429, "0")):
        body = io.BytesIO(b"[" * 3 * throttling.BYTES_PER_REQUEST)
        environ = {"wsgi.input": body, "wsgi.input_terminated": True, "CONTENT_LENGTH": ""}
        response = mine.post("/events/batch", b" ", HTTP_TRANSFER_ENCODING="chunked", **environ)
        assert (response.status_code, response["RateLimit-Remaining"]) == (status, remaining)
    assert body.tell() == 0


def test_a_batch_counts_by_its_events(mine: Api, limits: Limits) -> None:
    limits(key=100)
    sent = [{"type": "x.y", "data": {}}] * 100
    assert mine.post("/events/batch", {"events": sent[:49]})["RateLimit-Remaining"] == "99"
    assert mine.post("/events/batch", {"events": sent})["RateLimit-Remaining"] == "96"
    assert mine.post("/events/batch", {"events": [1] * 100_000}).status_code == 400
    limits(key=1)
    assert bucket_of(mine.post("/events/batch", {"events": sent})) == "key"


def test_a_large_event_counts_as_several_when_it_is_read(mine: Api, limits: Limits) -> None:
    limits(key=100)
    sent = mine.post("/events", {"type": "x.y", "data": {"a": "b" * 200_000}})
    assert sent["RateLimit-Remaining"] == "96"
    assert mine.get(f"/events/{sent.json()['id']}")["RateLimit-Remaining"] == "92"


def test_a_large_body_passes_a_low_limit_once(mine: Api, limits: Limits) -> None:
    limits(key=2)
    large = b"[" * 1024 * 1024
    assert mine.post("/events/batch", large).status_code == 400
    assert bucket_of(mine.post("/events/batch", large)) == "key"
    assert bucket_of(mine.get("/webhooks")) == "key"


def test_headers_describe_the_fullest_bucket(mine: Api, limits: Limits) -> None:
    limits(key=10, tenant=4)
    assert mine.get("/webhooks")["RateLimit-Limit"] == "4"
    limits(key=10, tenant=1000)
    assert mine.get("/webhooks")["RateLimit-Limit"] == "10"


def test_rejected_requests_change_nothing(mine: Api, limits: Limits) -> None:
    limits(key=1)
    mine.get("/webhooks")
    before = rows.snapshot()
    assert mine.post("/events", {"type": "x.y", "data": {}}, HTTP_IDEMPOTENCY_KEY="k").status_code == 429
    assert rows.snapshot() == before


def test_failed_requests_count_but_unauthenticated_ones_do_not(
    api: Callable[..., Api], limits: Limits
) -> None:
    limits(key=2)
    poor = api(permissions=())
    assert [poor.get("/webhooks").status_code for _ in range(3)] == [403, 403, 429]
    other_client = Api("key_x")
    assert [other_client.get("/webhooks").status_code for _ in range(4)] == [401] * 4
    assert "RateLimit-Limit" not in other_client.get("/webhooks").headers


def test_staff_users_have_separate_limits(limits: Limits) -> None:
    limits(key=1)
    for name in ("one", "two"):
        client = Client()
        client.force_login(get_user_model().objects.create_superuser(name))
        staff = Api(client=client)
        assert [staff.get("/webhooks").status_code for _ in range(2)] == [200, 429]


def test_headers_are_omitted_without_limits(mine: Api, limits: Limits) -> None:
    limits()
    assert "RateLimit-Limit" not in mine.get("/webhooks").headers


def test_cache_failure_allows_requests(
    mine: Api, limits: Limits, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    calls: list[str] = []

    def fail(key: str, *_: object, **__: object) -> int:
        calls.append(key)
        raise ConnectionError("10.0.0.1:6379")

    limits(key=1)
    monkeypatch.setattr(type(cache._connections[cache._alias]), "incr", fail)  # type: ignore[attr-defined]
    with caplog.at_level(logging.WARNING, "webhooks_app.api"):
        assert [mine.get("/webhooks").status_code for _ in range(3)] == [200, 200, 200]
    assert [record.message for record in caplog.records] == [
        "The cache is unavailable, so requests are not counted against the API rate limits."
    ]
    assert len(calls) == 1
    monkeypatch.setattr(callers._RequestCounters, "unavailable_until", -math.inf)
    mine.get("/webhooks")
    assert len(calls) == 2


def test_concurrent_requests_are_all_counted() -> None:
    with ThreadPoolExecutor(8) as pool:
        counts = list(pool.map(lambda _: callers._RequestCounters.add("webhooks:test", 1), range(200)))
    assert sorted(counts) == list(range(1, 201))


def test_redis_counters_are_shared(settings: Any, redis_url: str) -> None:
    settings.CACHES = {
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": redis_url}
    }
    with ThreadPoolExecutor(8) as pool:
        counts = list(pool.map(lambda _: callers._RequestCounters.add("webhooks:test", 1), range(200)))
    assert sorted(counts) == list(range(1, 201))
    assert 0 < redis.Redis.from_url(redis_url).ttl(cache.make_key("webhooks:test")) <= 120


def test_settings(settings: Any) -> None:
    plain = {name: value for name, value in settings.WEBHOOKS.items() if name != "API_RATE_LIMITS"}
    settings.WEBHOOKS = plain
    assert conf.current().API_RATE_LIMITS == {"key": 600, "tenant": 1800, "partner": 1800, "operation": 30}
    for given, expected in [
        (None, {}),
        ({"key": 5}, {"key": 5, "tenant": 1800, "partner": 1800, "operation": 30}),
        ({"operation": None, "tenant": None, "partner": None}, {"key": 600}),
    ]:
        settings.WEBHOOKS = {**plain, "API_RATE_LIMITS": given}
        assert expected == conf.current().API_RATE_LIMITS
    for wrong in ({"key": 0}, {"key": "5"}, {"key": True}, {"user": 5}, [], 600):
        settings.WEBHOOKS = {**plain, "API_RATE_LIMITS": wrong}
        with pytest.raises(ConfigurationError, match="API_RATE_LIMITS"):
            _ = conf.current().API_RATE_LIMITS


def test_every_operation_documents_rate_limits() -> None:
    for methods in authenticated_paths().values():
        for operation in methods.values():
            assert "429" in operation["responses"]
            assert all("RateLimit-Limit" in each["headers"] for each in operation["responses"].values())
