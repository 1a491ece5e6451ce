"""Reading django-webhook's tables without the package. tests/hosts uses the real one."""

from uuid import uuid4

import pytest
from django.db import connections

from tests.support.commands import run
from webhooks_app import endpoints


@pytest.mark.django_db(databases=["default", "second"])
def test_other_database_with_text_uuid_and_many_topics():
    uuid = uuid4()
    topics = [f"shop.M{number}/{action}" for number in range(40) for action in ("create", "update", "delete")]
    tables = {
        "webhook": f"1 AS id, '{uuid.hex}' AS uuid, 'https://a.customer.com' AS url, 1 AS active",
        "webhooksecret": "1 AS id, 1 AS webhook_id, 'the-first-token' AS token",
        "webhook_topics": "1 AS webhook_id, 1 AS webhooktopic_id",
        "webhooktopic": "1 AS id, 'shop.Order/create' AS name",
    }
    with connections["second"].cursor() as cursor:
        for name, row in tables.items():
            cursor.execute(f"CREATE TABLE django_webhook_{name} AS SELECT {row}")
        for pk, topic in enumerate(topics, 2):
            cursor.execute("INSERT INTO django_webhook_webhooktopic VALUES (%s, %s)", [pk, topic])
            cursor.execute("INSERT INTO django_webhook_webhook_topics VALUES (1, %s)", [pk])
    assert run("webhooks_import", "django-webhook", "--database", "second").code == 0
    expected = {"shop.Order/create", *(f"shop.M{number}/*" for number in range(40))}
    assert set(endpoints.list(external_id=uuid).get().events) == expected
