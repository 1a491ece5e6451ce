"""ETag, If-Match and If-None-Match of a webhook (RFC 9110, sections 8.8.3 and 13.1)."""

from typing import Any

import pytest
from django.test import Client

from tests.support.api import rows
from tests.support.api.client import ROOT, Api
from webhooks_app.actions.endpoints.lifecycle import pause
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.api.views import webhooks
from webhooks_app.models import Endpoint, EndpointState

pytestmark = pytest.mark.django_db


@pytest.fixture
def path(tenants: None) -> str:
    return f"/webhooks/{rows.endpoint().public_id}"


def etag(api: Api, path: str) -> str:
    return str(api.get(path)["ETag"])


def test_etag_is_strong_and_stable(mine: Api, path: str) -> None:
    assert etag(mine, path) == etag(mine, path)
    assert etag(mine, path).startswith('"1-')


def test_create_returns_etag(mine: Api) -> None:
    response = mine.post("/webhooks", {"url": "https://x.hooks.test/", "events": []})
    assert response["ETag"] == etag(mine, f"/webhooks/{response.json()['id']}")


def test_every_change_updates_etag(mine: Api, path: str) -> None:
    endpoint, seen = Endpoint.objects.get(), [etag(mine, path)]

    def check_etag_changed() -> None:
        assert etag(mine, path) not in seen
        seen.append(etag(mine, path))

    assert mine.patch(path, {"description": "x"})["ETag"] == etag(mine, path)
    check_etag_changed()
    pause(rows.OPERATOR, endpoint)
    check_etag_changed()
    rotate_secret(rows.OPERATOR, endpoint)
    check_etag_changed()
    mine.patch(path, {"enabled": False})
    check_etag_changed()
    EndpointState.objects.update(breaker="open")
    check_etag_changed()


def test_conditional_update(mine: Api, path: str) -> None:
    tag = etag(mine, path)
    first = mine.patch(path, {"description": "one"}, HTTP_IF_MATCH=tag)
    assert first.status_code == 200
    before = rows.snapshot()
    second = mine.patch(path, {"description": "two"}, HTTP_IF_MATCH=tag)
    assert (second.status_code, second.json()["code"]) == (412, "precondition_failed")
    assert mine.delete(path, HTTP_IF_MATCH=tag).status_code == 412
    assert rows.snapshot() == before
    assert mine.delete(path, HTTP_IF_MATCH=first["ETag"]).status_code == 204


@pytest.mark.parametrize(
    ("form", "status"),
    [
        ("{}", 200),
        ("  {}  ", 200),
        ('"x", {}', 200),
        ('{} , "y"', 200),
        ("*", 200),
        ("W/{}", 200),
        ('W/"x", W/{}', 200),
        ('W/{},"x"', 200),
        ('W/"x"', 412),
        ("W/W/{}", 412),
        ("W/*", 412),
        ('"x"', 412),
        ("", 412),
        ("x", 412),
        ('*, "x"', 412),
        ("no tag at all", 412),
    ],
)
def test_forms_of_if_match(mine: Api, path: str, form: str, status: int) -> None:
    given = form.format(etag(mine, path))
    assert mine.patch(path, {"description": "x"}, HTTP_IF_MATCH=given).status_code == status


def test_conditional_update_behind_compression(mine: Api, path: str, settings: Any) -> None:
    settings.MIDDLEWARE = ["django.middleware.gzip.GZipMiddleware", *settings.MIDDLEWARE]
    tag = Client().get(ROOT + path, **mine.headers, HTTP_ACCEPT_ENCODING="gzip")["ETag"]
    assert tag.startswith("W/")
    assert mine.patch(path, {"description": "one"}, HTTP_IF_MATCH=tag).status_code == 200
    assert mine.patch(path, {"description": "two"}, HTTP_IF_MATCH=tag).status_code == 412


def test_if_match_on_missing_webhook(mine: Api) -> None:
    for given in ("*", '"x"'):
        assert mine.patch("/webhooks/whk_x", {"description": "x"}, HTTP_IF_MATCH=given).status_code == 404
        assert mine.delete("/webhooks/whk_x", HTTP_IF_MATCH=given).status_code == 404


def test_other_errors_take_precedence_over_412(mine: Api, path: str) -> None:
    assert mine.patch(path, {"nope": 1}, HTTP_IF_MATCH='"x"').status_code == 400


def test_the_condition_is_checked_under_the_locks(mine: Api, path: str, monkeypatch: Any) -> None:
    tag, real = etag(mine, path), webhooks.update_endpoint

    def late(actor: Any, endpoint: Endpoint, changes: Any, **options: Any) -> Any:
        real(actor, endpoint, {"description": "somebody else's"})
        return real(actor, endpoint, changes, **options)

    monkeypatch.setattr(webhooks, "update_endpoint", late)
    assert mine.patch(path, {"description": "mine"}, HTTP_IF_MATCH=tag).status_code == 412
    assert Endpoint.objects.get().description == "somebody else's"


@pytest.mark.parametrize(
    ("form", "status"),
    [
        ("{}", 304),
        ("W/{}", 304),
        ("*", 304),
        ('"x", {}', 304),
        ('"x"', 200),
        ("", 200),
        ("{}" + "," * 2_000, 200),
    ],
)
def test_forms_of_if_none_match(mine: Api, path: str, form: str, status: int) -> None:
    tag = etag(mine, path)
    response = mine.get(path, HTTP_IF_NONE_MATCH=form.format(tag))
    assert (response.status_code, response["ETag"]) == (status, tag)
    assert bool(response.content) == (status == 200)
