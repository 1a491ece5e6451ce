"""Access control and content of GET /v1/metrics."""

import sys
from collections.abc import Callable
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from tests.api.sessions import signed_in
from tests.support.api import rows
from tests.support.api.client import Api, check_problem

pytestmark = pytest.mark.django_db
PATH = "/metrics"


def test_operator_can_read_metrics(api: Callable[..., Api]) -> None:
    endpoint = rows.endpoint("a")
    response = api("platform", permissions=["webhooks:read"]).get(PATH)
    text = response.content.decode()
    assert (response.status_code, response["Cache-Control"]) == (200, "no-store")
    assert response["Content-Type"].startswith("text/plain; version=")
    assert 'webhook_endpoints{state="working"} 1.0' in text
    assert endpoint.public_id not in text
    assert Api(client=signed_in("view_endpoint")).get(PATH).status_code == 200


def test_prometheus_chooses_the_format(api: Callable[..., Api]) -> None:
    accept = "application/openmetrics-text;version=1.0.0;q=0.8,text/plain;version=0.0.4;q=0.5"
    response = api("platform").get(PATH, HTTP_ACCEPT=accept)
    assert response["Content-Type"].startswith("application/openmetrics-text; version=1.0.0")
    assert response.content.endswith(b"# EOF\n")


@pytest.mark.parametrize(
    ("scope", "more"),
    [
        ("tenant:a", {}),
        ("partner:p", {}),
        ("platform", {"permissions": ["events:write"]}),
        ("platform", {"environment": "test"}),
    ],
)
def test_other_callers_are_denied(api: Callable[..., Api], scope: str, more: dict[str, Any]) -> None:
    response = api(scope, **more).get(PATH)
    assert (response.status_code, response.json()["code"]) == (403, "permission_denied")
    assert Api().get(PATH).status_code == 401
    assert Api(client=signed_in()).get(PATH).status_code == 403


def test_missing_package_error_names_the_extra(
    api: Callable[..., Api], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, "webhooks_app.ops.metrics", raising=False)
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    response = api("platform").get(PATH)
    check_problem(response)
    assert (
        response.json()["fix"] == 'Install the [prometheus] extra: pip install "prometheus-client>=0.15,<1"'
    )


def test_query_count_is_independent_of_webhook_count(api: Callable[..., Api]) -> None:
    caller = api("platform")
    caller.get(PATH)
    counts = []
    for _ in range(2):
        rows.endpoint("a")
        with CaptureQueriesContext(connection) as captured:
            caller.get(PATH)
        counts.append(len(captured))
    assert counts[0] == counts[1] < 42
