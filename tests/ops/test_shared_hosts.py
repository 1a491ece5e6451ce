"""The doctor and the overview name a host at which many tenants' requests have timed out."""

from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from tests.support.manual import DOCS
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.ops.doctor import CHECKS, Level
from webhooks_app.ops.doctor.hosts import SUBJECT

pytestmark = pytest.mark.django_db

HOST = "hooks.partner.example"


def add_endpoints(count, *, tenant="t{}", host=HOST, error="timeout", minutes=5, **values):
    """Add endpoints that have succeeded after any failure."""
    at = timezone.now() - timedelta(minutes=minutes)
    for number in range(count):
        EndpointFactory(
            tenant_id=tenant.format(number),
            url=f"https://{host.format(number)}/{number}",
            state__last_error=error,
            state__last_failure_at=at if error else None,
            state__last_success_at=at,
            **values,
        )


def check_hosts():
    return [finding for name, check, _ in CHECKS if name == SUBJECT for finding in check()]


@pytest.mark.parametrize("error", ["timeout", "connect"])
def test_host_is_named(admin_client, error):
    add_endpoints(10, error=error)
    add_endpoints(10, tenant="healthy{}", error="")
    [finding] = check_hosts()
    text = f"{HOST} timed out or could not connect for 10 tenants"
    assert finding.level is Level.WARNING
    assert text in finding.message
    assert text in admin_client.get(reverse("admin:app_list", args=["webhooks_app"])).text
    _, heading, _ = finding.fix.split('"')
    assert f"## {heading}\n" in (DOCS / "howto/slow-receivers.md").read_text("utf-8")


@pytest.mark.parametrize(
    "difference",
    [{"count": 9}, {"tenant": "one"}, {"host": "t{}.example"}, {"error": "status_5xx"}, {"minutes": 61}],
    ids=str,
)
def test_other_failures_name_no_host(difference):
    add_endpoints(**{"count": 10, **difference})
    assert check_hosts() == []


def test_large_host_with_a_few_broken_endpoints_is_not_named_at_night():
    add_endpoints(10)
    add_endpoints(45, tenant="healthy{}", error="", minutes=600)
    assert check_hosts() == []
