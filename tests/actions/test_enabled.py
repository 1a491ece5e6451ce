"""Every action that queues or sends events rejects a disabled endpoint with the same error."""

from collections.abc import Callable
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.jobs.recover import recover, replay_from_earliest
from webhooks_app.exceptions import Conflict
from webhooks_app.models import Delivery

pytestmark = pytest.mark.django_db

SINCE = timezone.now() - timedelta(days=1)
WAYS: list[Callable[[Delivery], object]] = [
    lambda row: replay(OPERATOR, row.endpoint, since=SINCE),
    lambda row: recover(OPERATOR, row.endpoint, since=SINCE),
    lambda row: replay_from_earliest(OPERATOR, row.endpoint),
    lambda row: bulk_retry(OPERATOR, endpoint=row.endpoint),
    lambda row: resend(OPERATOR, row),
]


@pytest.mark.parametrize("way", WAYS)
def test_disabled_endpoint_is_rejected(way: Callable[[Delivery], object]) -> None:
    row = make_delivery(make_endpoint(), state="exhausted")
    disable(OPERATOR, row.endpoint)
    with pytest.raises(Conflict) as caught:
        way(row)
    error = caught.value
    assert (error.code, error.message) == ("webhook_disabled", "the endpoint is disabled")
    assert error.fix == "Enable it, then retry the request."
