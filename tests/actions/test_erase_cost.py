"""An erasure does not read the stored responses of other tenants' API requests."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from webhooks_app import tenants
from webhooks_app.actions.retention.erase import erase
from webhooks_app.models import IdempotencyRecord
from webhooks_app.worker import inline

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("truncated_tables")]


@pytest.mark.parametrize(
    "start",
    [lambda: erase(OPERATOR, identity_id="ann"), lambda: tenants.remove_tenant("acme")],
    ids=["erase", "remove"],
)
def test_idempotency_records_are_not_scanned(start):
    now = timezone.now()
    paths = ["/v1/webhooks/whk_1/preview-filter", *["/v1/events"] * 1_000]
    IdempotencyRecord.objects.bulk_create(
        IdempotencyRecord(key=str(number), path=path, started_at=now, expires_at=now + timedelta(days=1))
        for number, path in enumerate(paths)
    )
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE webhooks_app_idempotencyrecord")
    plans = []

    def explain(execute, sql, params, many, context):
        if "webhooks_app_idempotencyrecord" in sql:
            execute(f"{connection.ops.explain_query_prefix()} {sql}", params, many, context)
            plans.append(str(context["cursor"].fetchall()))
        return execute(sql, params, many, context)

    with connection.execute_wrapper(explain):
        start()
        inline.run_jobs()
    assert plans
    assert [plan for plan in plans if "webhooks_idempotency_preview" not in plan] == []
    assert IdempotencyRecord.objects.count() == 1_000
