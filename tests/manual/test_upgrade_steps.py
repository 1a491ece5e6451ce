"""The examples in the upgrade steps."""

import pytest
from django.utils import timezone

from tests.support.api import rows
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.models import IdempotencyRecord

pytestmark = pytest.mark.django_db


def test_endpoints_without_a_tenant_are_listed(run_example, capsys):
    url = "https://hooks.example.com/in"
    rows.endpoint("acme", url=url)
    delete_endpoint(rows.OPERATOR, rows.endpoint(None, url=url))
    platform = rows.endpoint(None, url=url)
    partner = rows.endpoint(None, partner_id="p", url=url)
    run_example("howto/upgrade-steps.md", "Endpoint.objects.filter(tenant_id=None")
    assert capsys.readouterr().out.splitlines() == [
        f"{platform.public_id} platform {platform.created_at.date()} {url}",
        f"{partner.public_id} partner {partner.created_at.date()} {url}",
    ]


def test_stored_previews_are_deleted(run_example):
    now = timezone.now()
    for path in ("/v1/webhooks/whk_1/preview-filter", "/v1/events"):
        IdempotencyRecord.objects.create(key=path, path=path, started_at=now, expires_at=now)
    run_example("howto/upgrade-steps.md", "IdempotencyRecord")
    assert IdempotencyRecord.objects.get().path == "/v1/events"
