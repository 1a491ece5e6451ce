"""A project's destination reports errors with the public types."""

import pytest
from django.db import transaction

from webhooks_app import create_endpoint, emit
from webhooks_app.destinations import Broker, Failure, InvalidValue
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Attempt
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _settings(configure):
    configure(QUEUE="poll", DEV_RECEIVERS=True, DESTINATIONS=[f"{__name__}.Picky"])


class Picky(Broker):
    kind = "picky"
    ports = {"picky": 7000}

    def check(self, path, options):
        if not path:
            raise InvalidValue("url", "must name a queue")

    def send(self, place, records, results, budget):
        raise LookupError

    def failure(self, error):
        return Failure("target_missing", "no_queue")


def test_custom_destination_rejects_a_url_and_classifies_an_error():
    with pytest.raises(InvalidRequest, match="url: must name a queue"):
        create_endpoint("picky://localhost/", ["*"], platform=True)
    create_endpoint("picky://localhost/orders", ["*"], platform=True)
    with transaction.atomic():
        emit("order.paid", {})
    inline.run()
    assert Attempt.objects.values_list("error", "detail").get() == ("target_missing", "no_queue")
