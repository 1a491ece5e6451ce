"""The admin does not mention things that the project does not have."""

import pytest
from django.utils import timezone

from tests.support.pages.admin import list_url
from webhooks_app.models import TopicSubscription

from .overview import PAGE

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("model_name", ["topicsubscription", "refusedrecord"])
def test_overview_links_to_topics_only_if_they_are_enabled(admin_client, settings, model_name):
    assert list_url(model_name) not in admin_client.get(PAGE).text
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TOPIC_SOURCES": ["redis"]}
    assert list_url(model_name) in dict(admin_client.get(PAGE).context["tables"]).values()


def test_overview_links_to_stored_subscriptions_while_topics_are_disabled(admin_client, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TOPIC_SOURCES": []}
    now = timezone.now()
    TopicSubscription.objects.create(
        public_id="sub_1", url="redis://localhost/orders", created_at=now, updated_at=now, next_at=now
    )
    assert list_url("topicsubscription") in dict(admin_client.get(PAGE).context["tables"]).values()


def test_search_does_not_assume_that_the_project_has_orders(admin_client):
    for url in (PAGE, list_url("delivery"), list_url("event")):
        assert "Reference, customer or event type" in admin_client.get(url, follow=True).text
