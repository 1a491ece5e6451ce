"""A subscription's error says who must fix what."""

from typing import Any

import pytest
from django.urls import reverse
from django.utils import timezone

from tests.support.brokers.reading import OPERATOR
from webhooks_app.api.serializers.subscriptions import Subscription
from webhooks_app.ops.subscriptions import find_failing_subscriptions
from webhooks_app.topics.subscriptions import create_subscription


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ("unauthorized login", "administrator to let its user read"),
        ("unauthorized secret_not_found", "the secret store"),
        ("target_missing", "administrator to create the topic"),
        ("throttled 10026", "raise its limits"),
        ("unsupported_start 10101", "from=earliest"),
        ("connect refused", "the broker is running"),
        ("unsupported_format", "kafka extra"),
    ],
)
def test_advice_is_shown_with_the_error(error: str, advice: str, settings: Any, admin_client: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True, "TOPIC_SOURCES": ["nats"]}
    subscription = create_subscription(OPERATOR, url="nats://localhost/orders")
    assert Subscription(subscription).data["fix"] is None
    subscription.error = error
    subscription.save()
    assert advice in Subscription(subscription).data["fix"]
    assert advice in find_failing_subscriptions("default", timezone.now())[0].fix
    url = reverse("admin:webhooks_app_topicsubscription_change", args=[subscription.pk])
    assert advice in admin_client.get(url, follow=True).text
